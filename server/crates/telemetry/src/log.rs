//! Logging in the format of zap, etcd's logger, which is what existing collectors parse.
//!
//! ```text
//! tracing events ──► ZapLayer ─┐
//! record(), Notice ────────────┴─► Sink ──► one LineQueue and thread per output
//! ```
//!
//! A line looks like this:
//!
//! ```text
//! {"level":"info","ts":"2026-01-02T15:04:05.999999Z","caller":"api/src/lib.rs:7","msg":"…",…}
//! ```
//!
//! `--log-format=console` has the same content as text. Times are UTC. Failed writes are dropped and
//! counted: a closed pipe must not stop a member. An output that blocks loses lines too, once its
//! queue is full.
//!
//! Clients can trigger many of the events, and must not be able to flood the log until rotation
//! deletes the audit lines. So long fields are cut off, and each call site has a rate limit, except
//! at level `debug`.
//!
//! Events from third-party crates are capped at `warn`, and their `info` events only appear at
//! level `debug`. `error` is reserved for what an administrator must fix. A third-party event that
//! repeats is written about once a minute, except at level `debug`.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::panic::PanicHookInfo;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

pub use super::level::Level;
use super::line_queue::{Item, LineQueue};
use super::log_rotation::{RotatingFile, RotationOptions};
use super::metrics::METRICS;
use super::rate_limit::{Bucket, Rate};
use super::timestamp::timestamp;

/// `--log-format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// One JSON object per line.
    Json,
    /// Tab-separated text.
    Console,
}

impl Format {
    /// Parses the option. Returns `None` for an unknown format.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "json" | "" => Some(Self::Json),
            "console" => Some(Self::Console),
            _ => None,
        }
    }
}

/// One element of `--log-outputs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error. Also used for `default` and `systemd/journal`, since systemd forwards stderr
    /// to the journal.
    Stderr,
    /// The standard output.
    Stdout,
    /// A file, to which lines are appended.
    File(PathBuf),
}

impl LogOutput {
    /// Parses one element of `--log-outputs`.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        match text {
            "default" | "stderr" | "systemd/journal" => Self::Stderr,
            "stdout" => Self::Stdout,
            // zap also takes a file as a URL.
            path => Self::File(PathBuf::from(path.strip_prefix("file://").unwrap_or(path))),
        }
    }
}

/// Logging options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// The lowest level that is written.
    pub threshold: Level,
    /// The line format.
    pub format: Format,
    /// The log destinations; never empty.
    pub outputs: Vec<LogOutput>,
    /// How log files are rotated, if at all.
    pub rotation: Option<RotationOptions>,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            threshold: Level::Info,
            format: Format::Json,
            outputs: vec![LogOutput::Stderr],
            rotation: None,
        }
    }
}

/// How long [`flush`] waits for stalled outputs.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer fields of an event are cut off.
const FIELD_BYTES_MAX: usize = 4 << 10;
/// The rate limit of each call site: a burst of about 500 lines, and then one per second.
const EVENT_RATE: Rate = Rate {
    burst_bytes: 128 << 10,
    bytes_per_second: 256,
};

static SINK: OnceLock<Arc<Sink>> = OnceLock::new();

/// Opens the outputs and routes all of the process's events to them. Only the first call has an
/// effect. Until then, [`record`] writes JSON to standard error. Call [`flush`] before the process
/// exits.
///
/// # Errors
/// An I/O error, including the path, if a log file cannot be opened. Treat it as fatal.
pub fn init(options: &LogOptions) -> Result<(), std::io::Error> {
    let sink = Arc::new(Sink::open(options)?);
    if SINK.set(Arc::clone(&sink)).is_ok() {
        // Only fails if a test has already installed a subscriber, which then gets the events.
        let _ = tracing_subscriber::registry()
            .with(ZapLayer::new(sink))
            .try_init();
        // The default hook would block if standard error is stalled.
        std::panic::set_hook(Box::new(report_panic));
    }
    Ok(())
}

/// Waits up to two seconds until all lines are written. Call it before `exit` or `exec`.
pub fn flush() {
    if let Some(sink) = SINK.get() {
        sink.flush();
    }
}

fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let mut text = format!(
        "thread '{}' {panic}\n",
        thread.name().unwrap_or("<unnamed>")
    );
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text.push_str(&format!("stack backtrace:\n{backtrace}"));
    }

    if let Some(sink) = SINK.get() {
        sink.stderr.push(text);
        sink.flush();
    }
}

/// The caller's source location, for [`record`].
#[macro_export]
#[doc(hidden)]
macro_rules! __log_here {
    () => {
        concat!(file!(), ":", line!())
    };
}
pub use __log_here as here;

/// Writes a line whose field names are only known at run time. For fixed field names, use the
/// `tracing` macros.
pub fn record(level: Level, caller: &str, message: &str, fields: &[(&str, Value)]) {
    match SINK.get() {
        Some(sink) => sink.write(level, caller, message, fields),
        None if level < Level::Info => {}
        None => {
            write_stderr(&format_line(
                Format::Json,
                SystemTime::now(),
                level,
                caller,
                message,
                fields,
            ));
        }
    }
}

/// Like [`record`], but ignores the log level. Use it only to warn that the log level suppresses
/// something important.
pub fn record_at_any_level(level: Level, caller: &str, message: &str, fields: &[(&str, Value)]) {
    match SINK.get() {
        Some(sink) => sink.push(
            &sink.format(level, caller, message, fields),
            LineQueue::push,
        ),
        None => record(level, caller, message, fields),
    }
}

/// Like [`record`], but with the limits of the `tracing` macros. Use it for lines that a client can
/// cause.
pub fn record_event(level: Level, caller: &str, message: &str, fields: Vec<(&str, Value)>) {
    match SINK.get() {
        Some(sink) => sink.write_event(level, caller, message, fields),
        None => record(level, caller, message, &fields),
    }
}

/// Cuts a text off where its JSON form would exceed `bytes_max`, and then appends `…`.
pub fn truncate(text: &str, bytes_max: usize) -> Cow<'_, str> {
    let mut bytes = 0;
    for (at, character) in text.char_indices() {
        bytes += match character {
            '"' | '\\' | '\n' | '\t' => 2,
            ..' ' => 6,
            _ => character.len_utf8(),
        };
        if bytes > bytes_max {
            return format!("{}…", &text[..at]).into();
        }
    }
    text.into()
}

/// An audit line is always JSON.
pub(crate) fn format_audit_line(caller: &str, fields: &[(&str, Value)]) -> String {
    format_line(
        Format::Json,
        SystemTime::now(),
        Level::Info,
        caller,
        "audit",
        fields,
    )
}

/// Queues a line without waiting. Returns false if an output dropped it.
pub(crate) fn push_bulk(line: &str) -> bool {
    let outputs = SINK.get().into_iter().flat_map(|sink| &sink.outputs);
    outputs
        .filter(|output| !output.push_bulk(line.to_owned()))
        .count()
        == 0
}

/// Writes to standard error, ignoring errors such as a closed pipe.
pub fn write_stderr(text: &str) {
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
}

enum Output {
    File(File),
    Rotating(RotatingFile),
}

impl Output {
    fn start(mut self, format: Format) -> Result<LineQueue, std::io::Error> {
        let notice = move |cause: &str, count: u64| {
            let message = format!("dropped log lines because this output {cause}");
            let fields = [("count", count.into())];
            format_line(
                format,
                SystemTime::now(),
                Level::Warn,
                here!(),
                &message,
                &fields,
            )
        };

        let mut failed = 0;
        LineQueue::start(move |item, is_audit_line| {
            // A failed write may have left a partial line, so start with a line break.
            if failed > 0
                && self.write(&format!(
                    "
{}",
                    notice("failed", failed)
                ))
            {
                failed = 0;
            }

            match item {
                Item::Line(line) if failed == 0 && self.write(&line) => {}
                Item::Line(_) => {
                    failed += 1;
                    if is_audit_line {
                        METRICS.audit_lines_dropped.inc();
                    } else {
                        METRICS.log_lines_dropped.inc();
                    }
                }
                Item::Dropped(count) if self.write(&notice("was blocked", count)) => {}
                Item::Dropped(count) => failed += count,
            }
        })
    }

    /// Returns whether the write has succeeded. A single write keeps lines from interleaving, even
    /// in a file shared by two processes.
    fn write(&mut self, text: &str) -> bool {
        match self {
            Self::File(file) => file.write_all(text.as_bytes()).is_ok(),
            Self::Rotating(file) => file.write(text.as_bytes()).is_ok(),
        }
    }
}

struct Sink {
    threshold: Level,
    format: Format,
    outputs: Vec<LineQueue>,
    /// Panics are written here, even if it is not one of the outputs.
    stderr: LineQueue,
    /// For each call site: its token bucket, and how many lines were dropped since its last line.
    limits: Mutex<HashMap<String, (Bucket, u64)>>,
}

impl Sink {
    fn open(options: &LogOptions) -> Result<Self, std::io::Error> {
        // Duplicate the standard streams, so that a blocked write does not hold their locks.
        let start_stream = |stream: std::os::fd::BorrowedFd<'_>| {
            Output::File(stream.try_clone_to_owned()?.into()).start(options.format)
        };
        let stderr = start_stream(std::io::stderr().as_fd())?;

        let start_output = |output: &LogOutput| match output {
            LogOutput::Stderr => Ok(stderr.clone()),
            LogOutput::Stdout => start_stream(std::io::stdout().as_fd()),
            LogOutput::File(path) => {
                let file = open_file(path, options.rotation.as_ref()).map_err(|error| {
                    // The OS error does not name the file.
                    let text = format!("open log output {}: {error}", path.display());
                    std::io::Error::new(error.kind(), text)
                });
                file?.start(options.format)
            }
        };
        let outputs = options
            .outputs
            .iter()
            .map(start_output)
            .collect::<Result<_, _>>()?;
        Ok(Self {
            threshold: options.threshold,
            format: options.format,
            outputs,
            stderr,
            limits: Mutex::default(),
        })
    }

    fn write(&self, level: Level, caller: &str, message: &str, fields: &[(&str, Value)]) {
        if level < self.threshold {
            return;
        }
        let line = self.format(level, caller, message, fields);
        self.push(&line, LineQueue::push);
    }

    /// Like [`Sink::write`], within [`FIELD_BYTES_MAX`] and [`EVENT_RATE`].
    fn write_event(
        &self,
        level: Level,
        caller: &str,
        message: &str,
        mut fields: Vec<(&str, Value)>,
    ) {
        if level < self.threshold {
            return;
        }
        for (_, value) in &mut fields {
            let text = match &*value {
                Value::String(text) => Cow::from(text),
                Value::Array(_) => value.to_string().into(),
                _ => continue,
            };
            if let Cow::Owned(start) = truncate(&text, FIELD_BYTES_MAX) {
                *value = start.into();
            }
        }

        let message = truncate(message, FIELD_BYTES_MAX);
        let mut line = self.format(level, caller, &message, &fields);
        if self.threshold == Level::Debug {
            return self.push(&line, LineQueue::push);
        }

        let now = Instant::now();
        let mut limits = self.limits.lock().unwrap_or_else(PoisonError::into_inner);
        let (bucket, dropped) = limits.entry(caller.to_owned()).or_default();
        let is_frequent = !bucket.is_full(now);
        if !bucket.admit(EVENT_RATE, line.len(), now) {
            *dropped += 1;
            return METRICS.log_lines_dropped.inc();
        }
        let dropped = std::mem::take(dropped);
        drop(limits);

        if dropped > 0 {
            fields.push(("dropped", dropped.into()));
            line = self.format(level, caller, &message, &fields);
        }
        // A frequent line may be logged for every request, so it must not wait for a slow output.
        if is_frequent {
            self.push(&line, LineQueue::push_without_waiting);
        } else {
            self.push(&line, LineQueue::push);
        }
    }

    fn format(
        &self,
        level: Level,
        caller: &str,
        message: &str,
        fields: &[(&str, Value)],
    ) -> String {
        format_line(
            self.format,
            SystemTime::now(),
            level,
            caller,
            message,
            fields,
        )
    }

    fn push(&self, line: &str, push: fn(&LineQueue, String) -> bool) {
        for output in &self.outputs {
            if !push(output, line.to_owned()) {
                METRICS.log_lines_dropped.inc();
            }
        }
    }

    fn flush(&self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        for output in self.outputs.iter().chain([&self.stderr]) {
            output.flush(deadline);
        }
    }
}

fn open_file(path: &Path, rotation: Option<&RotationOptions>) -> Result<Output, std::io::Error> {
    match rotation {
        Some(options) => RotatingFile::open(path, options.clone()).map(Output::Rotating),
        None => OpenOptions::new()
            .create(true)
            .append(true)
            .open(path)
            .map(Output::File),
    }
}

fn format_line(
    format: Format,
    now: SystemTime,
    level: Level,
    caller: &str,
    message: &str,
    fields: &[(&str, Value)],
) -> String {
    let time = timestamp(now);
    let level = level.as_str();
    let caller = short_caller(caller);
    let fields = fields
        .iter()
        .map(|(name, value)| (Value::from(*name), value));

    match format {
        Format::Json => {
            let caller = Value::from(caller);
            let message = Value::from(message);
            let mut line =
                format!(r#"{{"level":"{level}","ts":"{time}","caller":{caller},"msg":{message}"#);
            line.extend(fields.map(|(name, value)| format!(",{name}:{value}")));
            line + "}\n"
        }
        Format::Console => {
            let mut line = format!("{time}\t{level}\t{caller}\t{message}");
            let fields: Vec<_> = fields
                .map(|(name, value)| format!("{name}: {value}"))
                .collect();
            if !fields.is_empty() {
                line.push_str(&format!("\t{{{}}}", fields.join(", ")));
            }
            line + "\n"
        }
    }
}

/// Shortens a source location so that it starts with the directory of its crate, such as
/// `api/src/lease.rs:7`. zap keeps only the last directory, but in Rust that is usually `src`.
///
/// A file outside of a `src` directory is shortened as in zap.
fn short_caller(caller: &str) -> &str {
    let Some(directory_end) = caller.rfind("/src/").or_else(|| caller.rfind('/')) else {
        return caller;
    };
    match caller[..directory_end].rfind('/') {
        Some(slash) => &caller[slash + 1..],
        None => caller,
    }
}

/// The target prefix of our own crates.
const OWN_TARGET_PREFIX: &str = "metastore";

/// The third-party events written in the current interval. openraft repeats a warning for each
/// unreachable peer in every election.
struct RecentEvents {
    since: Instant,
    events: HashSet<String>,
}

impl RecentEvents {
    const INTERVAL: Duration = Duration::from_secs(60);
    const CAPACITY: usize = 256;

    /// Returns whether the event is new in this interval.
    fn insert(&mut self, event: String, now: Instant) -> bool {
        if now - self.since >= Self::INTERVAL || self.events.len() >= Self::CAPACITY {
            self.since = now;
            self.events.clear();
        }
        self.events.insert(event)
    }
}

struct ZapLayer {
    sink: Arc<Sink>,
    recent: Mutex<RecentEvents>,
}

impl ZapLayer {
    fn new(sink: Arc<Sink>) -> Self {
        let recent = RecentEvents {
            since: Instant::now(),
            events: HashSet::new(),
        };
        Self {
            sink,
            recent: Mutex::new(recent),
        }
    }

    /// The level at which an event is written.
    fn level(metadata: &Metadata<'_>) -> Level {
        let level = match *metadata.level() {
            tracing::Level::ERROR => Level::Error,
            tracing::Level::WARN => Level::Warn,
            tracing::Level::INFO => Level::Info,
            tracing::Level::DEBUG | tracing::Level::TRACE => Level::Debug,
        };
        if metadata.target().starts_with(OWN_TARGET_PREFIX) {
            level
        } else {
            level.min(Level::Warn)
        }
    }

    fn is_enabled(&self, metadata: &Metadata<'_>) -> bool {
        if metadata.is_span() || *metadata.level() == tracing::Level::TRACE {
            return false;
        }
        let level = Self::level(metadata);
        if metadata.target().starts_with(OWN_TARGET_PREFIX) {
            return level >= self.sink.threshold;
        }
        let filter_level = match level {
            Level::Debug => return false,
            Level::Info => Level::Debug,
            _ => level,
        };
        filter_level >= self.sink.threshold
    }
}

impl<S: Subscriber> Layer<S> for ZapLayer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        // The threshold never changes, so the decision can be cached per call site.
        if self.is_enabled(metadata) {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.is_enabled(metadata)
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        let mut fields = FieldCollector::default();
        event.record(&mut fields);
        if !metadata.target().starts_with(OWN_TARGET_PREFIX) && self.sink.threshold > Level::Debug {
            let event = format!("{} {:?}", fields.message, fields.fields);
            let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
            if !recent.insert(event, Instant::now()) {
                return;
            }
        }
        let caller = format!(
            "{}:{}",
            metadata.file().unwrap_or(metadata.target()),
            metadata.line().unwrap_or(0)
        );
        self.sink.write_event(
            Self::level(metadata),
            &caller,
            &fields.message,
            fields.fields,
        );
    }
}

#[derive(Default)]
struct FieldCollector {
    message: String,
    fields: Vec<(&'static str, Value)>,
}

impl FieldCollector {
    fn push(&mut self, field: &Field, value: Value) {
        if field.name() == "message" {
            self.message = match value {
                Value::String(text) => text,
                other => other.to_string(),
            };
        } else {
            self.fields.push((field.name(), value));
        }
    }
}

impl Visit for FieldCollector {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.push(field, Value::from(format!("{value:?}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.push(field, Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, Value::from(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, Value::from(value));
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.push(field, Value::from(value.to_string()));
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn json_lines_match_the_zap_format() {
        let fields = [("data-dir", Value::from("a\"b")), ("count", Value::from(3))];
        let line = format_line(
            Format::Json,
            UNIX_EPOCH + Duration::from_secs(1_767_366_245),
            Level::Warn,
            "server/metastore/src/config/mod.rs:7",
            "two\nlines",
            &fields,
        );
        assert_eq!(
            line,
            "{\"level\":\"warn\",\"ts\":\"2026-01-02T15:04:05.000000Z\",\"caller\":\"metastore/src/config/mod.rs:7\",\"msg\":\"two\\nlines\",\"data-dir\":\"a\\\"b\",\"count\":3}\n"
        );
        serde_json::from_str::<Value>(&line).expect("a JSON object");
    }

    #[test]
    fn the_caller_names_the_crate() {
        for (location, caller) in [
            (
                "server/crates/member/src/lib.rs:105",
                "member/src/lib.rs:105",
            ),
            (
                "server/crates/api/src/throttle/mod.rs:7",
                "api/src/throttle/mod.rs:7",
            ),
            ("operator/src/main.rs:7", "operator/src/main.rs:7"),
            (
                "/cargo/registry/src/index/h2-0.4.1/src/proto/mod.rs:7",
                "h2-0.4.1/src/proto/mod.rs:7",
            ),
            ("tests/simulation/member.rs:7", "simulation/member.rs:7"),
            ("a.rs:1", "a.rs:1"),
        ] {
            assert_eq!(short_caller(location), caller);
        }
        assert!(short_caller(here!()).starts_with("telemetry/src/log.rs:"));
    }

    #[test]
    fn console_lines_are_tab_separated() {
        let line = format_line(
            Format::Console,
            UNIX_EPOCH,
            Level::Info,
            "a.rs:1",
            "started",
            &[("name", Value::from("a")), ("port", Value::from(1))],
        );
        assert_eq!(
            line,
            "1970-01-01T00:00:00.000000Z\tinfo\ta.rs:1\tstarted\t{\"name\": \"a\", \"port\": 1}\n"
        );
    }

    #[test]
    fn zap_level_names_are_parsed() {
        assert_eq!(Level::parse("debug"), Some(Level::Debug));
        assert_eq!(Level::parse("info"), Some(Level::Info));
        assert_eq!(Level::parse("WARN"), Some(Level::Warn));
        assert_eq!(Level::parse("panic"), Some(Level::Fatal));
        assert_eq!(Level::parse("fatal"), Some(Level::Fatal));
        assert_eq!(Level::parse("loud"), None);
    }

    #[test]
    fn a_repeated_event_is_written_once_per_interval() {
        let since = Instant::now();
        let mut recent = RecentEvents {
            since,
            events: HashSet::new(),
        };
        let written =
            [("a", 0), ("b", 1), ("a", 59), ("a", 60), ("a", 61)].map(|(event, seconds)| {
                recent.insert(event.into(), since + Duration::from_secs(seconds))
            });
        assert_eq!(written, [true, true, false, true, false]);
    }

    #[test]
    fn events_are_written_to_the_log_file() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("log");
        let options = LogOptions {
            threshold: Level::Info,
            format: Format::Json,
            outputs: vec![LogOutput::File(path.clone())],
            rotation: None,
        };
        let sink = Arc::new(Sink::open(&options).expect("the file can be opened"));
        let layer = ZapLayer::new(Arc::clone(&sink));

        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            tracing::info!(
                "member-id" = "8e9e05c52164694d",
                count = 3_u64,
                ok = true,
                "a line"
            );
            tracing::debug!("not written");
            for _ in 0..3 {
                tracing::error!(target: "other_crate", "capped");
            }
            tracing::info!(target: "other_crate", "not written");
        });
        sink.write(
            Level::Error,
            here!(),
            "by hand",
            &[("any-name", Value::from(1.5))],
        );
        assert!(sink.outputs[0].flush(Instant::now() + Duration::from_secs(60)));

        let text = std::fs::read_to_string(&path).expect("the log exists");
        let lines: Vec<Value> = text
            .lines()
            .map(|line| serde_json::from_str(line).expect("every line is a JSON object"))
            .collect();
        assert_eq!(lines.len(), 3, "{text}");
        assert_eq!(lines[0]["msg"], "a line");
        assert_eq!(lines[0]["member-id"], "8e9e05c52164694d");
        assert_eq!(lines[0]["count"], 3);
        assert_eq!(lines[0]["ok"], true);
        assert_eq!(
            lines[1]["level"], "warn",
            "events of other crates are capped"
        );
        assert_eq!(lines[2]["level"], "error");
        assert_eq!(lines[2]["any-name"], 1.5);
    }
}
