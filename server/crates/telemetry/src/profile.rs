//! A CPU profiler that samples all threads, with pprof output.

use std::collections::HashMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pprof::{ProfilerGuardBuilder, Report};
use prost::Message;

/// Samples per second of CPU time, as in Go.
const FREQUENCY_HZ: i32 = 100;
/// Libraries in which the signal handler must not unwind, because they may hold the loader's lock.
const UNWIND_BLOCKLIST: [&str; 4] = ["libc", "libgcc", "pthread", "vdso"];

/// A CPU profiling failure.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// Another profile is in progress, or no timer is available.
    #[error("Could not enable CPU profiling: {0}")]
    Start(pprof::Error),
    /// The samples could not be read.
    #[error("Could not read the samples: {0}")]
    Report(Box<dyn std::error::Error + Send + Sync>),
}

/// Samples for `duration` and returns an encoded `perftools.profiles.Profile`.
///
/// # Errors
/// [`ProfileError::Start`] if another profile is in progress (retry later), or
/// [`ProfileError::Report`].
pub async fn cpu_profile(duration: Duration) -> Result<Vec<u8>, ProfileError> {
    let guard = ProfilerGuardBuilder::default()
        .frequency(FREQUENCY_HZ)
        .blocklist(&UNWIND_BLOCKLIST)
        .build()
        .map_err(ProfileError::Start)?;
    tokio::time::sleep(duration).await;
    // Symbolization is slow.
    let symbolize = move || {
        guard
            .report()
            .build()
            .map(|report| encode(&report, duration))
    };
    let encoded = tokio::task::spawn_blocking(symbolize).await;
    let encoded = encoded.map_err(|error| ProfileError::Report(error.into()))?;
    encoded.map_err(|error| ProfileError::Report(error.into()))
}

/// The subset of `perftools.profiles` that is needed here. The codecs of the `pprof` crate would
/// add a second protobuf library and code generator to the build, and its encoder keeps only one
/// line number per function.
pub(super) mod messages {
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Profile {
        #[prost(message, repeated, tag = "1")]
        pub sample_types: Vec<ValueType>,
        #[prost(message, repeated, tag = "2")]
        pub samples: Vec<Sample>,
        #[prost(message, repeated, tag = "4")]
        pub locations: Vec<Location>,
        #[prost(message, repeated, tag = "5")]
        pub functions: Vec<Function>,
        #[prost(string, repeated, tag = "6")]
        pub strings: Vec<String>,
        #[prost(int64, tag = "9")]
        pub time_nanoseconds: i64,
        #[prost(int64, tag = "10")]
        pub duration_nanoseconds: i64,
        #[prost(message, optional, tag = "11")]
        pub period_type: Option<ValueType>,
        #[prost(int64, tag = "12")]
        pub period: i64,
        #[prost(int64, tag = "14")]
        pub default_sample_type: i64,
    }

    #[derive(Clone, Copy, PartialEq, prost::Message)]
    pub struct ValueType {
        #[prost(int64, tag = "1")]
        pub kind: i64,
        #[prost(int64, tag = "2")]
        pub unit: i64,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Sample {
        #[prost(uint64, repeated, tag = "1")]
        pub locations: Vec<u64>,
        #[prost(int64, repeated, tag = "2")]
        pub values: Vec<i64>,
        #[prost(message, repeated, tag = "3")]
        pub labels: Vec<Label>,
    }

    #[derive(Clone, Copy, PartialEq, prost::Message)]
    pub struct Label {
        #[prost(int64, tag = "1")]
        pub key: i64,
        #[prost(int64, tag = "2")]
        pub text: i64,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Location {
        #[prost(uint64, tag = "1")]
        pub id: u64,
        #[prost(message, repeated, tag = "4")]
        pub lines: Vec<Line>,
    }

    #[derive(Clone, Copy, PartialEq, prost::Message)]
    pub struct Line {
        #[prost(uint64, tag = "1")]
        pub function: u64,
        #[prost(int64, tag = "2")]
        pub line: i64,
    }

    #[derive(Clone, Copy, PartialEq, prost::Message)]
    pub struct Function {
        #[prost(uint64, tag = "1")]
        pub id: u64,
        #[prost(int64, tag = "2")]
        pub name: i64,
        #[prost(int64, tag = "3")]
        pub system_name: i64,
        #[prost(int64, tag = "4")]
        pub file: i64,
    }
}

/// A profile's interned strings, functions and locations.
#[derive(Default)]
pub(super) struct InternTables {
    strings: HashMap<String, i64>,
    string_list: Vec<String>,
    functions: HashMap<(i64, i64), u64>,
    function_list: Vec<messages::Function>,
    locations: HashMap<Vec<(u64, i64)>, u64>,
    location_list: Vec<messages::Location>,
}

impl InternTables {
    /// Interns a string. The first one, index 0, must be the empty string.
    pub(super) fn intern(&mut self, text: &str) -> i64 {
        if let Some(position) = self.strings.get(text) {
            return *position;
        }
        let position = i64::try_from(self.string_list.len()).unwrap_or(i64::MAX);
        self.strings.insert(text.to_owned(), position);
        self.string_list.push(text.to_owned());
        position
    }

    /// Interns a function, given its demangled and mangled names.
    pub(super) fn function(&mut self, name: &str, system_name: &str, file: &str) -> u64 {
        let name = self.intern(name);
        let system_name = self.intern(system_name);
        let file = self.intern(file);
        let next_id = self.function_list.len() as u64 + 1;
        let id = *self.functions.entry((system_name, file)).or_insert(next_id);
        if id == next_id {
            self.function_list.push(messages::Function {
                id,
                name,
                system_name,
                file,
            });
        }
        id
    }

    /// Interns the location of one stack frame, including its inlined functions.
    fn frame_location(&mut self, symbols: &[pprof::Symbol]) -> u64 {
        let lines = symbols.iter().map(|symbol| {
            let function = self.function(&symbol.name(), &symbol.sys_name(), &symbol.filename());
            (function, i64::from(symbol.lineno()))
        });
        let lines = lines.collect();
        self.location(lines)
    }

    /// Interns a location: functions with their lines, innermost inlined one first.
    pub(super) fn location(&mut self, lines: Vec<(u64, i64)>) -> u64 {
        let next_id = self.location_list.len() as u64 + 1;
        let id = *self.locations.entry(lines.clone()).or_insert(next_id);
        if id == next_id {
            let lines = lines
                .into_iter()
                .map(|(function, line)| messages::Line { function, line });
            self.location_list.push(messages::Location {
                id,
                lines: lines.collect(),
            });
        }
        id
    }

    /// Encodes the profile, timestamped now.
    pub(super) fn finish(self, profile: messages::Profile) -> Vec<u8> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        messages::Profile {
            locations: self.location_list,
            functions: self.function_list,
            strings: self.string_list,
            time_nanoseconds: now.map_or(0, nanoseconds),
            ..profile
        }
        .encode_to_vec()
    }
}

fn encode(report: &Report, duration: Duration) -> Vec<u8> {
    let mut tables = InternTables::default();
    tables.intern("");
    let count_type = messages::ValueType {
        kind: tables.intern("samples"),
        unit: tables.intern("count"),
    };
    let time_type = messages::ValueType {
        kind: tables.intern("cpu"),
        unit: tables.intern("nanoseconds"),
    };
    let thread = tables.intern("thread");
    let period = 1_000_000_000 / i64::from(FREQUENCY_HZ);

    let samples = report
        .data
        .iter()
        .map(|(frames, count)| {
            let count = i64::try_from(*count).unwrap_or(i64::MAX);
            let locations = frames
                .frames
                .iter()
                .map(|frame| tables.frame_location(frame))
                .collect();
            let text = tables.intern(&frames.thread_name_or_id());
            let labels = vec![messages::Label { key: thread, text }];
            messages::Sample {
                locations,
                values: vec![count, count.saturating_mul(period)],
                labels,
            }
        })
        .collect();

    let profile = messages::Profile {
        sample_types: vec![count_type, time_type],
        samples,
        duration_nanoseconds: nanoseconds(duration),
        period_type: Some(time_type),
        period,
        ..Default::default()
    };
    tables.finish(profile)
}

fn nanoseconds(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}
