//! Runs openraft's storage test suite against our log and a test state machine.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::TryStreamExt;
use metastore_consensus::EntryLog;
use metastore_consensus::testing::{
    Command, LogAdapter, StateMachineAdapter, TypeConfig, adapters, log_id,
};
use metastore_proto::LogIndex;
use metastore_raft_log::{Completion, LogEntry, LogPosition, LogState, RaftLog};
use openraft::StorageError;
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogReader, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};

use super::cluster::{RecordingHandler, open_log};
use super::state_machine::TestStateMachine;

/// A log that may start at any index. The suite, unlike openraft itself, starts logs above 0 and
/// then reads from 0.
struct ArbitraryStartLog(RaftLog);

impl EntryLog for ArbitraryStartLog {
    fn read(&self, from: LogIndex, to: LogIndex, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        EntryLog::read(&self.0, from, to, max_bytes).or_else(|error| {
            if from.0 == 0 && to.0 > 1 {
                EntryLog::read(&self.0, LogIndex(1), to, max_bytes)
            } else {
                Err(error)
            }
        })
    }

    fn state(&self) -> LogState {
        self.0.state()
    }

    fn append(&self, entries: Vec<LogEntry>, done: Completion) {
        if let (None, Some(first)) = (self.0.state().last, entries.first())
            && first.index.0 > 1
        {
            let before = LogPosition {
                term: first.term,
                index: LogIndex(first.index.0 - 1),
            };
            self.0.purge(before, Box::new(|result| result.unwrap()));
        }
        self.0.append(entries, done);
    }

    fn save_vote(&self, vote: Bytes, done: Completion) {
        self.0.save_vote(vote, done);
    }

    fn save_committed(&self, committed: LogPosition) {
        self.0.save_committed(committed);
    }

    fn truncate_after(&self, last_kept: Option<LogPosition>, done: Completion) {
        self.0.truncate_after(last_kept, done);
    }

    fn purge(&self, up_to: LogPosition, done: Completion) {
        self.0.purge(up_to, done);
    }

    fn close(&self) {
        self.0.close();
    }
}

struct Builder;

impl StoreBuilder<TypeConfig, LogAdapter, StateMachineAdapter, tempfile::TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogAdapter, StateMachineAdapter), StorageError<TypeConfig>>
    {
        let directory = tempfile::tempdir().unwrap();
        let log = Arc::new(ArbitraryStartLog(open_log(
            &directory.path().join("log"),
            1,
        )));
        let state_machine = TestStateMachine::open(&directory.path().join("state_machine"));
        // The suite applies entries at arbitrary indexes.
        state_machine.gaps_allowed.store(true, Ordering::Relaxed);
        let (log, state_machine) = adapters(
            log,
            Arc::new(state_machine),
            Arc::new(RecordingHandler::default()),
        )
        .unwrap();
        Ok((directory, log, state_machine))
    }
}

#[test]
fn adapters_pass_the_openraft_storage_suite() {
    tokio::runtime::Runtime::new()
        .unwrap()
        .block_on(Suite::test_all(Builder))
        .unwrap();
}

/// openraft collects all committed entries before it applies the first one.
#[tokio::test]
async fn a_backlog_of_committed_entries_holds_no_payloads() {
    let directory = tempfile::tempdir().unwrap();
    let state_machine = Arc::new(TestStateMachine::open(
        &directory.path().join("state_machine"),
    ));
    let log = Arc::new(open_log(&directory.path().join("log"), 1));
    let (mut log, mut adapter) = adapters(
        log,
        state_machine.clone(),
        Arc::new(RecordingHandler::default()),
    )
    .unwrap();
    let commands: Vec<Bytes> = (0..600)
        .map(|number| format!("{number:8000}").into())
        .collect();
    let entries = (0..)
        .zip(commands.clone())
        .map(|(index, command)| RaftEntry::new_normal(log_id(1, index), Command(command)));
    log.blocking_append(entries.collect::<Vec<_>>())
        .await
        .unwrap();

    let backlog: Vec<_> = log
        .entries_stream(0..600)
        .await
        .try_collect()
        .await
        .unwrap();
    assert!(
        backlog
            .iter()
            .all(|entry| entry.payload.encoded().is_empty())
    );

    let backlog = backlog.into_iter().map(|entry| Ok((entry, None)));
    adapter.apply(futures::stream::iter(backlog)).await.unwrap();
    assert!(state_machine.commands() == commands);
}

#[tokio::test]
async fn no_entry_is_applied_after_one_has_failed() {
    let (_directory, _log, mut state_machine) = Builder.build().await.unwrap();
    for (index, command) in [(0, "fail"), (1, "next")] {
        let entry = RaftEntry::new_normal(log_id(1, index), Command(command.into()));
        let applied = state_machine
            .apply(futures::stream::iter([Ok((entry, None))]))
            .await;
        assert_eq!(applied.unwrap_err().to_string(), "injected failure");
    }
}
