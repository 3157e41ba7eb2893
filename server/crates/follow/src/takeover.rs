//! Takes over from the followed cluster, in one pause of writes.
//!
//! ```text
//! BEGIN            writes of clients wait
//! alarm CORRUPT    the source refuses changes, and returns its last revision
//! …                that revision is applied here; leases, users and compactions are compared once more
//! END              writes continue, and this cluster is authoritative
//! ```
//!
//! Until END is applied, ABORT and disarming the alarm undo everything. An acknowledged write is before the alarm in the
//! source's log, so its revision is at most the last one. A write that the source refused because of the alarm is executed
//! here.

use std::time::{Duration, Instant};

use futures::future::join_all;
use metastore_grpc::rpc;
use metastore_keyspace::Answer;
use metastore_keyspace::auth::Credentials;
use metastore_proto::RequestError;
use metastore_proto::etcdserverpb::alarm_request::AlarmAction;
use metastore_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, HashKvRequest, HashKvResponse, MemberListRequest,
    MemberListResponse,
};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::following::Stage;
use metastore_proto::internal::takeover_step::Step;
use metastore_proto::internal::{Followed, TakeoverStep};

use crate::ingest::IngestError;
use crate::source::UNLIMITED;
use crate::{Follower, JUDGE_INTERVAL};

/// A cluster with so many voters outlives the loss of one.
const SAFE_VOTERS: usize = 3;

/// Options of a take-over.
#[derive(Clone, Copy, Debug)]
pub struct TakeoverOptions {
    /// The longest time that writes may wait. After it the take-over is given up.
    pub pause_max: Duration,
    /// The followed cluster is lost: it is not asked, and what it had and this one has not is lost, too.
    pub accepts_data_loss: bool,
    /// Direct writers are no obstacle. They will get errors.
    pub accepts_direct_writers: bool,
}

/// Result of a take-over.
#[derive(Clone, Copy, Debug)]
pub struct TakeoverResult {
    /// The last revision of the followed cluster.
    pub last_revision: i64,
    /// How long writes waited.
    pub pause: Duration,
}

/// Why a take-over did not succeed, as far as is known.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    /// Only the leader can do it.
    #[error("this member does not lead")]
    NotLeader,
    /// It was asked for twice.
    #[error("a take-over is running already: `follow status` shows how it ends")]
    Running,
    /// It was not begun.
    #[error("not started: {0}")]
    Refused(String),
    /// The leader will finish or undo it.
    #[error("the result is not known yet, run `follow status` in a few seconds: {0}")]
    Unknown(String),
    /// It was given up.
    #[error("cancelled, the authoritative cluster has not changed: {0}")]
    GivenUp(String),
}

fn not_compared(error: &dyn std::fmt::Display) -> String {
    format!("the histories of both clusters could not be compared: {error}")
}

/// Number that all steps of one take-over share. Not 0, which means the whole cluster in an alarm.
pub(crate) fn random_number() -> u64 {
    rand::random::<u64>().max(1)
}

impl Follower {
    /// Returns the reasons against a take-over now. Empty: it may begin.
    pub async fn obstacles(&self, accepts_direct_writers: bool) -> Vec<String> {
        if let Err(error) = self.keyspace.until_in_step().await {
            return vec![error.to_string()];
        }
        if self.keyspace.state.following.stage() != Some(Stage::Follows) {
            return vec![self.authoritative_cluster()];
        }
        let mut obstacles = Vec::new();
        let space = &self.keyspace.state.space;
        let mut quotas = self.quotas_of_others().await;
        quotas.push((space.used_bytes(), space.quota_bytes()));
        let reached = |(used, quota): (u64, Option<u64>)| quota.filter(|quota| used >= *quota);
        if let Some(quota) = quotas.into_iter().filter_map(reached).min() {
            obstacles.push(format!(
                "the copy has {} bytes, and would take no writes: raise --quota-backend-bytes, which is {quota}, on all members",
                space.used_bytes(),
            ));
        }
        match self.alarms(AlarmAction::Get, 0, AlarmType::None).await {
            Ok(answer) if answer.alarms.is_empty() => {}
            Ok(_) => obstacles.push("the followed cluster has an alarm".to_owned()),
            Err(error) => obstacles.push(format!("the followed cluster does not respond: {error}")),
        }
        if !self.keyspace.state.alarms.list(0).is_empty() {
            obstacles.push("this cluster has an alarm".to_owned());
        }
        match self.voters_of_source().await {
            Ok(theirs) => {
                let ours = self.keyspace.replication.status().voters.len();
                if ours < SAFE_VOTERS && theirs >= SAFE_VOTERS {
                    obstacles.push(format!(
                        "this cluster has fewer voting members ({ours}) than the followed one ({theirs}): add members \
                         first"
                    ));
                }
            }
            Err(error) => obstacles
                .push(format!("the members of the followed cluster are not known: {error}")),
        }
        if let Some(direct_write) = self.keyspace.state.following.last_direct_write()
            && !accepts_direct_writers
        {
            obstacles.push(format!(
                "clients still write to the followed cluster directly: {} writes, the last one {} s ago, key {:?}; point them at this \
                 cluster, or pass --accept-direct-writers",
                direct_write.changes,
                direct_write.at.elapsed().as_secs(),
                direct_write.key
            ));
        }
        match self.ascertain_users().await {
            Ok(true) => {}
            Ok(false) => obstacles.push("users and roles have just changed".to_owned()),
            Err(error) => obstacles.push(format!("users and roles are not known: {error}")),
        }
        if let Err(error) = self.keyspace.linearize().await {
            obstacles.push(format!("this cluster does not catch up: {error}"));
        }
        if obstacles.is_empty()
            && let Err(error) = self.compare().await
        {
            obstacles.push(error);
        }
        obstacles
    }

    /// Returns which cluster is authoritative now.
    pub(crate) fn authoritative_cluster(&self) -> String {
        let record = self.keyspace.state.following.record().unwrap_or_default();
        let is_alone = self.keyspace.state.following.is_alone();
        match (record.stage(), record.last_revision) {
            (Stage::TakesOver, _) => "a take-over is running already".to_owned(),
            (_, 0) if is_alone => "this cluster follows no other one".to_owned(),
            (_, last) if is_alone => format!(
                "this cluster has already taken over, after revision {last} of the other one"
            ),
            _ => "this cluster follows another one".to_owned(),
        }
    }

    /// Returns how many bytes each other member uses, and its quota: one that reaches it stops the writes of all. Members that
    /// do not respond are left out.
    async fn quotas_of_others(&self) -> Vec<(u64, Option<u64>)> {
        let replication = &self.keyspace.replication;
        let status = replication.status();
        let members = status.voters.union(&status.learners);
        let others = members.filter(|member| **member != replication.member_id);
        let statuses = join_all(others.map(|member| replication.status_of(*member))).await;
        let quotas = statuses.into_iter().flatten().map(|status| {
            let used = status.db_size_in_use.cast_unsigned();
            (used, u64::try_from(status.db_size_quota).ok())
        });
        quotas.collect()
    }

    async fn voters_of_source(&self) -> Result<usize, RequestError> {
        let request = MemberListRequest::default();
        let answer: MemberListResponse = self.source.ask(&rpc::MEMBER_LIST, &request).await?;
        let voters = answer.members.iter().filter(|member| !member.is_learner);
        Ok(voters.count())
    }

    /// Makes sure that users and roles are the same, whatever happened to them. Returns whether they are.
    async fn ascertain_users(&self) -> Result<bool, IngestError> {
        if self.has_repeated_users() {
            self.copy_users().await?;
        }
        self.has_same_users().await
    }

    fn has_repeated_users(&self) -> bool {
        let record = self.keyspace.state.following.record();
        record.is_some_and(|record| record.repeated_users)
    }

    /// Compares the whole history of both clusters, up to the newest revision here.
    async fn compare(&self) -> Result<(), String> {
        let endpoint = self.source.spare_endpoint().await;
        if self.source.endpoint_count() > 1 {
            let announced = self.announce_busy(&endpoint).await;
            announced.map_err(|error| not_compared(&error))?;
            // Then all members have noticed.
            tokio::time::sleep(2 * JUDGE_INTERVAL).await;
        }
        // Hashes of histories that begin at different revisions differ.
        let compared = match self.follow_compactions().await {
            Ok(()) => self.compare_at(0, &endpoint).await,
            Err(error) => Err(not_compared(&error)),
        };
        // If that fails, or the caller is gone, members go on to ask this endpoint last.
        let _ = self.announce_busy("").await;
        compared
    }

    async fn announce_busy(&self, endpoint: &str) -> Result<(), IngestError> {
        self.propose(Followed { busy_endpoint: Some(endpoint.to_owned()), ..Followed::default() })
            .await
    }

    /// Compares the history up to a revision that both have. 0: the newest one here. `endpoint` is busy with it for long.
    pub(crate) async fn compare_at(&self, revision: i64, endpoint: &str) -> Result<(), String> {
        let endpoint = Some(endpoint);
        let ours = self.keyspace.hash_kv(revision).await;
        let ours = ours.map_err(|error| not_compared(&error))?;
        let request = HashKvRequest { revision: ours.hash_revision };
        // A member that lags refuses to hash what it has not applied.
        let caught_up = self.source.header_at(endpoint).await;
        caught_up.map_err(|error| not_compared(&error))?;
        let theirs: HashKvResponse = self
            .source
            .ask_at(endpoint, UNLIMITED, &rpc::HASH_KV, &request)
            .await
            .map_err(|error| not_compared(&error))?;
        if theirs.compact_revision != ours.compact_revision {
            return Err(not_compared(&"one of them was just compacted, try again"));
        }
        match theirs.hash == ours.hash {
            true => {
                *self.compared.lock() = Some((ours.hash_revision, Instant::now()));
                Ok(())
            }
            false => Err(format!(
                "the histories of both clusters differ at revision {}: the copy must be made anew",
                ours.hash_revision
            )),
        }
    }

    /// Takes the place of the followed cluster.
    ///
    /// # Errors
    /// See [`TakeoverError`].
    pub async fn take_over(
        &self,
        options: TakeoverOptions,
    ) -> Result<TakeoverResult, TakeoverError> {
        if !self.keyspace.replication.is_leader() {
            return Err(TakeoverError::NotLeader);
        }
        if self.keyspace.state.following.is_alone() {
            return Err(TakeoverError::Refused(self.authoritative_cluster()));
        }
        // One whose caller is gone goes on.
        let _turn = self.turn.try_lock().map_err(|_| TakeoverError::Running)?;
        if options.accepts_data_loss {
            if self.source_revision().await > 0 {
                let why = "the followed cluster responds and would still accept writes: take over without --accept-data-loss, or stop it first";
                return Err(TakeoverError::Refused(why.to_owned()));
            }
        } else {
            let obstacles = self.obstacles(options.accepts_direct_writers).await;
            if !obstacles.is_empty() {
                return Err(TakeoverError::Refused(obstacles.join("; ")));
            }
        }
        let takeover = random_number();
        let steps = async {
            match options.accepts_data_loss {
                true => self.go_on_alone(takeover).await,
                false => self.fence(takeover).await,
            }
        };
        let begin = TakeoverStep { step: Step::Begin as i32, takeover, ..TakeoverStep::default() };
        self.change_sides(begin, options.pause_max, steps).await
    }

    /// Begins, and does the steps by which another cluster is authoritative afterwards. Undoes them if they fail or take too long.
    pub(crate) async fn change_sides(
        &self,
        begin: TakeoverStep,
        pause_max: Duration,
        steps: impl Future<Output = Result<i64, IngestError>>,
    ) -> Result<TakeoverResult, TakeoverError> {
        let takeover = begin.takeover;
        *self.own_takeover.lock() = Some(takeover);
        let started = Instant::now();
        let steps = async {
            match self.propose_step(begin).await? {
                true => steps.await,
                false => Err(IngestError::Refused(self.authoritative_cluster())),
            }
        };
        let reason = match tokio::time::timeout(pause_max, steps).await {
            Ok(Ok(last_revision)) => Ok(last_revision),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("it took longer than {pause_max:?}")),
        };
        let outcome = match reason {
            Ok(last_revision) => Ok(last_revision),
            // The last step may have been committed although its response was lost.
            Err(reason) => match self.give_up(takeover).await {
                Ok(true) if self.is_last(takeover) => Err(TakeoverError::GivenUp(reason)),
                Ok(true) => Err(TakeoverError::Refused(self.authoritative_cluster())),
                Ok(false) => Ok(self.keyspace.reader().revision()),
                Err(error) => Err(TakeoverError::Unknown(format!("{reason}; {error}"))),
            },
        };
        *self.own_takeover.lock() = None;
        outcome.map(|last_revision| TakeoverResult { last_revision, pause: started.elapsed() })
    }

    /// Returns whether no other take-over has begun since this one.
    fn is_last(&self, takeover: u64) -> bool {
        let record = self.keyspace.state.following.record();
        record.is_some_and(|record| record.takeover == takeover)
    }

    /// The steps after the first one. Returns the last revision of the source.
    async fn fence(&self, takeover: u64) -> Result<i64, IngestError> {
        let answer = self.alarms(AlarmAction::Activate, takeover, AlarmType::Corrupt);
        let header = answer.await?.header.unwrap_or_default();
        let last_revision = header.revision;
        self.keyspace.state.following.until_published(last_revision).await;
        // Nothing changes there any more, so this is the last word.
        self.follow_compactions().await?;
        self.follow_leases().await?;
        // Scripts that lower every alarm would let clients write there again. Another copy of the same cluster raises its
        // own.
        let raised = self.alarms(AlarmAction::Get, 0, AlarmType::None).await?;
        if !matches!(raised.alarms.as_slice(), [alarm] if alarm.member_id == takeover) {
            let why = "another client has raised or lowered an alarm".to_owned();
            return Err(IngestError::Refused(why));
        }
        // Last, because users can still be changed under the alarm.
        if self.has_repeated_users() || !self.has_same_users().await? {
            let why = "users and roles have just changed".to_owned();
            return Err(IngestError::Refused(why));
        }
        if !self.step(Step::End, takeover, last_revision).await? {
            return Err(IngestError::Refused("the last revision did not come".to_owned()));
        }
        Ok(last_revision)
    }

    /// The steps after the first one without the source. Returns the last revision that came from it.
    async fn go_on_alone(&self, takeover: u64) -> Result<i64, IngestError> {
        loop {
            let last_revision = self.keyspace.reader().revision();
            // Fails while changes of the source still arrive.
            if self.step(Step::End, takeover, last_revision).await? {
                return Ok(last_revision);
            }
        }
    }

    /// Lets the cluster decide again that did before. False: it is too late for that.
    async fn give_up(&self, takeover: u64) -> Result<bool, RequestError> {
        self.step(Step::Abort, takeover, 0).await?;
        let record = self.keyspace.state.following.record().unwrap_or_default();
        let is_alone = record.stage() == Stage::Alone;
        // With another number, the first step of this one never counted.
        if record.takeover == takeover && is_alone != record.gives_back {
            return Ok(false);
        }
        if is_alone {
            return Ok(true);
        }
        self.alarms(AlarmAction::Deactivate, takeover, AlarmType::Corrupt).await?;
        Ok(true)
    }

    /// Gives up a take-over whose leader is gone. Also lowers its alarm once more: a leader that slept may have raised it long
    /// after the end.
    pub(crate) async fn end_old_takeover(&self) -> Result<(), RequestError> {
        let record = self.keyspace.state.following.record().unwrap_or_default();
        let is_own = *self.own_takeover.lock() == Some(record.takeover);
        if record.takeover == 0 || is_own || record.stage() == Stage::Alone {
            return Ok(());
        }
        self.give_up(record.takeover).await.map(drop)
    }

    pub(crate) async fn step(
        &self,
        step: Step,
        takeover: u64,
        last_revision: i64,
    ) -> Result<bool, RequestError> {
        self.propose_step(TakeoverStep {
            step: step as i32,
            takeover,
            last_revision,
            ..TakeoverStep::default()
        })
        .await
    }

    /// Has a step committed. Returns whether it counts.
    pub(crate) async fn propose_step(&self, step: TakeoverStep) -> Result<bool, RequestError> {
        let request = Request::TakeoverStep(step);
        match self.keyspace.propose_here(request, &Credentials::None).await? {
            Answer::Takeover(counts) => Ok(counts),
            other => unreachable!("unexpected response to a step of a take-over: {other:?}"),
        }
    }

    pub(crate) async fn alarms(
        &self,
        action: AlarmAction,
        member_id: u64,
        alarm: AlarmType,
    ) -> Result<AlarmResponse, RequestError> {
        let request = AlarmRequest { action: action as i32, member_id, alarm: alarm as i32 };
        self.source.ask(&rpc::ALARM, &request).await
    }
}
