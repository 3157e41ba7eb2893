//! A naive model of the log, and a random request generator.
#![allow(dead_code, reason = "each test binary uses only a part")]

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use metastore_raft_log::simulation::{SimulatedDisk, forge_records};
use metastore_raft_log::{
    Completion, Disk, LogEntry, LogError, LogIdentity, LogIndex, LogOptions, LogPosition, MemberId,
    RaftLog, Term,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub const IDENTITY: LogIdentity = LogIdentity {
    cluster_id: 0xc1,
    member_id: MemberId(0xa2),
};

pub fn log_directory() -> &'static Path {
    Path::new("/member/raft")
}

/// Runs a test once for each of `count` seeds.
pub fn with_seeds(count: u64, test: impl Fn(&mut StdRng)) {
    for seed in metastore_mutations::seeds(count) {
        test(&mut StdRng::seed_from_u64(seed));
    }
}

/// Submits a request and waits for its completion.
pub fn submit_and_wait(request: impl FnOnce(Completion)) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel();
    request(Box::new(move |result| {
        sender.send(result).unwrap();
    }));
    receiver
        .recv_timeout(Duration::from_secs(60))
        .expect("the completion runs")
}

/// The effect of one record on the model.
#[derive(Clone, Debug)]
pub enum Change {
    Entry(LogEntry),
    Vote(Bytes),
    Truncate(Option<LogPosition>),
    Purge(LogPosition),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Model {
    pub purged: Option<LogPosition>,
    pub last: Option<LogPosition>,
    pub vote: Option<Bytes>,
    pub entries: BTreeMap<u64, LogEntry>,
}

impl Model {
    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::Entry(entry) => {
                self.last = Some(entry.position());
                self.entries.insert(entry.index.0, entry.clone());
            }
            Change::Vote(vote) => self.vote = Some(vote.clone()),
            Change::Truncate(last_kept) => {
                let next = last_kept.map_or(0, |kept| kept.index.0 + 1);
                if self.entries.split_off(&next).is_empty() {
                    return;
                }
                self.last = *last_kept;
            }
            Change::Purge(up_to) => {
                if self
                    .purged
                    .is_some_and(|purged| purged.index >= up_to.index)
                {
                    return;
                }
                self.purged = Some(*up_to);
                self.entries = self.entries.split_off(&(up_to.index.0 + 1));
                if self.entries.is_empty() {
                    self.last = Some(*up_to);
                }
            }
        }
    }

    pub fn next_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index.0 + 1)
    }

    pub fn first_index(&self) -> u64 {
        self.purged.map_or(0, |purged| purged.index.0 + 1)
    }

    /// The position of an entry, or of the last purged one.
    pub fn position(&self, index: u64) -> Option<LogPosition> {
        match self.entries.get(&index) {
            Some(entry) => Some(entry.position()),
            None => self.purged.filter(|purged| purged.index.0 == index),
        }
    }

    /// Reads the part of the log's state that must survive crashes.
    pub fn from_log(log: &RaftLog) -> Self {
        let state = log.state();
        let first = state.purged.map_or(0, |purged| purged.index.0 + 1);
        let end = state.last.map_or(0, |last| last.index.0 + 1);
        let entries = log
            .read(LogIndex(first), LogIndex(end), usize::MAX)
            .unwrap();
        Self {
            purged: state.purged,
            last: state.last,
            vote: state.vote,
            entries: entries
                .into_iter()
                .map(|entry| (entry.index.0, entry))
                .collect(),
        }
    }

    /// Compares a random read of the log with the model.
    pub fn check_read(&self, log: &RaftLog, random: &mut StdRng) {
        let first = self.first_index();
        let from = random.random_range(first.saturating_sub(2)..=self.next_index() + 2);
        let to = from + random.random_range(0..20);
        let max_bytes = random.random_range(0..3000);
        let result = log.read(LogIndex(from), LogIndex(to), max_bytes);
        if from >= to {
            assert_eq!(result.unwrap(), []);
        } else if from < first {
            assert!(matches!(result, Err(LogError::Purged { .. })), "{result:?}");
        } else if from >= self.next_index() {
            assert!(
                matches!(result, Err(LogError::Missing { .. })),
                "{result:?}"
            );
        } else {
            let mut expected = Vec::new();
            let mut bytes = 0;
            for (_, entry) in self.entries.range(from..to) {
                bytes += entry.payload.len();
                if bytes > max_bytes && !expected.is_empty() {
                    break;
                }
                expected.push(entry.clone());
            }
            assert_eq!(result.unwrap(), expected);
        }
    }
}

/// Sends random requests to a log and mirrors them in the model.
pub struct Driver {
    pub model: Model,
    /// Changes requested since the last known durable state.
    pub changes: Vec<Change>,
    /// The model before these changes.
    pub base: Model,
    /// How many of the changes were acknowledged.
    pub acknowledged: Arc<AtomicUsize>,
    pub term: u64,
    /// The log's disk, if some payloads are to be copies of its files.
    pub disk: Option<SimulatedDisk>,
}

impl Driver {
    pub fn new(model: Model) -> Self {
        Self {
            base: model.clone(),
            term: model.last.map_or(1, |last| last.term.0),
            model,
            changes: Vec::new(),
            acknowledged: Arc::default(),
            disk: None,
        }
    }

    fn record_change(&mut self, change: Change) {
        self.model.apply(&change);
        self.changes.push(change);
    }

    /// A completion that counts everything requested so far as acknowledged.
    fn ack_callback(&self) -> Completion {
        let count = self.changes.len();
        let acknowledged = self.acknowledged.clone();
        Box::new(move |result: io::Result<()>| {
            if result.is_ok() {
                let before = acknowledged.fetch_max(count, Ordering::Relaxed);
                assert!(before <= count, "completions ran out of order");
            }
        })
    }

    pub fn send_random_request(&mut self, log: &RaftLog, random: &mut StdRng) {
        match random.random_range(0..100) {
            0..60 => self.append(log, random),
            60..70 => self.vote(log, random),
            70..80 => {
                if let Some(position) = self.random_position(random) {
                    log.save_committed(position);
                }
            }
            80..90 => self.truncate(log, random),
            _ => self.purge(log, random),
        }
    }

    pub fn append(&mut self, log: &RaftLog, random: &mut StdRng) {
        let count = random.random_range(1..6);
        let payload_bytes_max = match random.random_range(0..20) {
            0 => 20_000,
            1..5 => 2_000,
            _ => 100,
        };
        let entries: Vec<LogEntry> = (self.model.next_index()..)
            .take(count)
            .map(|index| {
                let mut payload = vec![0; random.random_range(0..=payload_bytes_max)];
                random.fill(&mut payload[..]);
                if payload.len() > 100 {
                    let hostile = self.hostile_bytes(random);
                    let length = hostile.len().min(payload.len());
                    payload[..length].copy_from_slice(&hostile[..length]);
                }
                LogEntry {
                    index: LogIndex(index),
                    term: Term(self.term),
                    payload: payload.into(),
                }
            })
            .collect();
        for entry in &entries {
            self.record_change(Change::Entry(entry.clone()));
        }
        log.append(entries, self.ack_callback());
    }

    /// Forged records, a part of one of the log's own files, or nothing.
    fn hostile_bytes(&self, random: &mut StdRng) -> Vec<u8> {
        let kind = random.random_range(0..4);
        let offset = random.random_range(0..2_000) * 8;
        let file_number: usize = random.random_range(0..100);
        let copy = || {
            let disk = self.disk.as_ref()?;
            let names = disk.list(log_directory()).ok()?;
            let name = names.get(file_number % names.len().max(1))?;
            let mut content = disk.content(&log_directory().join(name))?;
            // Half of the copies begin with the file's header.
            Some(content.split_off(offset.min(content.len()) * (file_number % 2)))
        };
        match kind {
            0 => forge_records(offset as u64..offset as u64 + 500, 0),
            1 => copy().unwrap_or_default(),
            _ => Vec::new(),
        }
    }

    fn vote(&mut self, log: &RaftLog, random: &mut StdRng) {
        self.term += random.random_range(0..2);
        let mut vote = self.term.to_be_bytes().to_vec();
        vote.resize(random.random_range(8..40), 0);
        let vote = Bytes::from(vote);
        self.record_change(Change::Vote(vote.clone()));
        log.save_vote(vote, self.ack_callback());
    }

    fn random_position(&self, random: &mut StdRng) -> Option<LogPosition> {
        if self.model.next_index() == 0 {
            return None;
        }
        let first = self.model.first_index().saturating_sub(1);
        let index = random.random_range(first..self.model.next_index().max(first + 1));
        self.model.position(index)
    }

    fn truncate(&mut self, log: &RaftLog, random: &mut StdRng) {
        let near_end = self
            .model
            .next_index()
            .saturating_sub(random.random_range(0..10));
        let position = match random.random_range(0..10) {
            0 if self.model.purged.is_none() => None,
            0..3 => match self.random_position(random) {
                Some(position) => Some(position),
                None => return,
            },
            _ => match self.model.position(near_end) {
                Some(position) => Some(position),
                None => return,
            },
        };
        self.record_change(Change::Truncate(position));
        log.truncate_after(position, self.ack_callback());
    }

    fn purge(&mut self, log: &RaftLog, random: &mut StdRng) {
        let position = match random.random_range(0..10) {
            0 => Some(LogPosition {
                term: Term(self.term),
                index: LogIndex(self.model.next_index() + random.random_range(0..10)),
            }),
            _ => self.random_position(random),
        };
        let Some(position) = position else { return };
        self.record_change(Change::Purge(position));
        log.purge(position, self.ack_callback());
    }

    /// Checks a reopened log: it must equal the base plus a prefix of the changes that includes all
    /// acknowledged ones. The recovered state becomes the new `base`.
    pub fn check_recovered(&mut self, log: &RaftLog) {
        let actual = Model::from_log(log);
        let acknowledged = self.acknowledged.load(Ordering::Relaxed);

        let mut model = self.base.clone();
        for change in &self.changes[..acknowledged] {
            model.apply(change);
        }

        let mut unacknowledged_changes = self.changes[acknowledged..].iter();
        while model != actual {
            let Some(change) = unacknowledged_changes.next() else {
                let acknowledged_changes = &self.changes[..acknowledged];
                panic!(
                    "the log is not a prefix of the requests that includes all acknowledged ones\nlog: {}\nall: {}\nlast acknowledged {:?}",
                    summary(&actual),
                    summary(&model),
                    acknowledged_changes.last()
                );
            };
            model.apply(change);
        }

        if let Some(committed) = log.state().committed {
            assert!(
                actual
                    .last
                    .is_some_and(|last| committed.index <= last.index),
                "the commit hint is past the last entry"
            );
        }

        let term = self.term;
        let disk = self.disk.take();
        *self = Self {
            disk,
            ..Self::new(actual)
        };
        self.term = self.term.max(term);
    }
}

fn summary(model: &Model) -> String {
    format!(
        "purged {:?}, last {:?}, vote {:?}, entries {:?}..={:?}",
        model.purged,
        model.last,
        model.vote,
        model.entries.keys().next(),
        model.entries.keys().next_back()
    )
}

/// Small segments and a small cache, so that rotation and eviction happen often.
pub fn small_options(random: &mut StdRng) -> LogOptions {
    LogOptions {
        segment_bytes: LogOptions::SEGMENT_BYTES_MIN + 512 * random.random_range(0..40),
        cache_bytes: random.random_range(0..5000),
        ..LogOptions::default()
    }
}
