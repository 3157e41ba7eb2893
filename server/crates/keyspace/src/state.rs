//! A keyspace's state machine. Written by the apply thread, read by any thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use metastore_proto::error_text::EtcdError;
use metastore_proto::internal::command::Request;
use metastore_proto::internal::cutover_step::Step;
use metastore_proto::internal::{Command, MirrorBatch};
use metastore_proto::{LogIndex, Term};
use metastore_raft_client::PendingRequests;
use metastore_store::engine::{EngineError, SharedEngine};
use metastore_store::{Applier, Committed, LeaseChange, ReadError, Reader, StoreOptions};
use metastore_telemetry::metrics::METRICS;
use metastore_tokens::TokenProvider;
use metastore_watch::{Hub, HubOptions};
use parking_lot::{Mutex, MutexGuard};

use crate::alarms::Alarms;
use crate::auth::{AuthBatch, AuthManager};
use crate::compaction::Compaction;
use crate::lease::LeaseManager;
use crate::mirror::{MirrorTracker, is_handled_by_source};
use crate::space::QuotaUsage;
use crate::{Applied, CommandOutput, slow_requests};

/// Options for [`State`].
#[derive(Clone, Debug)]
pub struct StateOptions {
    /// Options for the watch hub.
    pub watches: HubOptions,
    /// The size of the apply thread's key metadata cache.
    pub metadata_cache_bytes: usize,
    /// See [`StoreOptions::deletion_bytes_max`].
    pub deletion_bytes_max: usize,
    /// `--quota-backend-bytes`. `None`: no limit.
    pub quota_bytes: Option<u64>,
    /// `--warning-apply-duration`: a command that takes longer to execute is logged.
    pub warning_apply_duration: Duration,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// The `LeaseCheckpoint` feature gate.
    pub lease_checkpoints: bool,
    /// `--bcrypt-cost`.
    pub bcrypt_cost: u64,
}

/// A keyspace's state machine.
///
/// A batch of applied commands is *published* (made visible) in this order: storage, auth, quota,
/// leases, watch hub, responses. So once a client has the response to its put, it can read and
/// watch the change.
pub struct State {
    applier: Mutex<Applier>,
    reader: ArcSwap<Reader>,
    /// Holds the store's metric counters, which must survive a snapshot install.
    store_options: StoreOptions,
    warning_apply_duration: Duration,
    /// This member's proposals that are waiting to be applied.
    pub pending: PendingRequests<Applied>,
    /// Active alarms.
    pub alarms: Alarms,
    /// Quota usage.
    pub space: QuotaUsage,
    /// The watch hub.
    pub hub: Hub,
    /// Lease expiry.
    pub leases: LeaseManager,
    /// Users, roles and tokens.
    pub auth: AuthManager,
    /// Background deletion of compacted revisions.
    pub compaction: Compaction,
    /// The mirroring state.
    pub mirror: MirrorTracker,
}

impl State {
    /// Opens the state stored in `engine`. `startup_index` is the last log index at startup:
    /// entries up to it may be applied again.
    ///
    /// # Errors
    /// [`EngineError`] if a read fails or a row is corrupt. The member must stop.
    pub fn open(
        engine: SharedEngine,
        tokens: TokenProvider,
        startup_index: Option<LogIndex>,
        pending: PendingRequests<Applied>,
        options: StateOptions,
    ) -> Result<Self, EngineError> {
        let store_options = StoreOptions {
            metadata_cache_bytes: options.metadata_cache_bytes,
            deletion_bytes_max: options.deletion_bytes_max,
            ..StoreOptions::default()
        };
        let (applier, reader) = metastore_store::open(engine, store_options.clone())?;

        let state = Self {
            applier: Mutex::new(applier),
            alarms: Alarms::load(&reader)?,
            mirror: MirrorTracker::load(&reader, startup_index)?,
            space: QuotaUsage::new(options.quota_bytes),
            warning_apply_duration: options.warning_apply_duration,
            hub: Hub::new(reader.clone(), options.watches),
            leases: LeaseManager::new(options.election_timeout, options.lease_checkpoints),
            auth: AuthManager::new(tokens, options.bcrypt_cost, startup_index),
            reader: ArcSwap::from_pointee(reader),
            store_options,
            pending,
            compaction: Compaction::default(),
        };

        let reader = state.reader();
        state.leases.load(&reader)?;
        state.auth.load(&reader)?;
        state.update_size();
        Ok(state)
    }

    /// A reader of the applied state.
    pub fn reader(&self) -> Arc<Reader> {
        self.reader.load_full()
    }

    /// Runs the compaction thread. See [`Compaction::run`].
    pub fn run_compaction(
        &self,
        batch_revisions: usize,
        sleep_interval: Duration,
        on_error: impl Fn(EngineError),
    ) {
        let reader = || self.reader();
        let update_size = || self.update_size();
        self.compaction.run(
            reader,
            update_size,
            batch_revisions,
            sleep_interval,
            on_error,
        );
    }

    /// Updates the quota usage. Call this whenever the logical size changes.
    pub fn update_size(&self) {
        self.space.set(self.reader.load().logical_bytes());
    }

    /// Begins an atomic batch and prefetches the keys of `commands`.
    ///
    /// # Errors
    /// [`EngineError`] if the prefetch fails. The member must stop.
    pub fn begin<'a>(
        &self,
        commands: impl Iterator<Item = &'a Command>,
    ) -> Result<Batch<'_>, EngineError> {
        let compact_revision = self.reader.load().compact_revision();
        let mut applier = self.applier.lock();
        applier.prefetch(commands)?;
        Ok(Batch {
            state: self,
            applier,
            auth: self.auth.begin(),
            compact_revision,
            has_compaction: false,
            results: Vec::new(),
        })
    }

    /// Switches to a new engine after a snapshot was installed. Called on the apply thread.
    ///
    /// # Errors
    /// [`EngineError`] if a read fails or a row is corrupt. The member must stop.
    pub fn replace(&self, engine: SharedEngine) -> Result<(), EngineError> {
        let mut applier = self.applier.lock();
        let (new_applier, new_reader) = metastore_store::open(engine, self.store_options.clone())?;
        self.leases.load(&new_reader)?;
        self.alarms.reload(&new_reader)?;
        self.mirror.reload(&new_reader)?;
        self.auth.load(&new_reader)?;
        *applier = new_applier;
        self.compaction.clear_queued_hashes();
        self.reader.store(Arc::new(new_reader.clone()));
        self.mirror.publish(new_reader.revision());
        self.update_size();
        self.cancel_unauthorized_watches();
        self.hub.replace_reader(new_reader);
        // The member that sent the snapshot may not have finished its last compaction.
        self.compaction.wake();
        Ok(())
    }

    fn cancel_unauthorized_watches(&self) {
        let auth = self.auth.state();
        if auth.enabled {
            self.hub
                .cancel_unauthorized(&|user, key, range_end| auth.may_read(user, key, range_end));
        }
    }

    /// Stops the background threads.
    pub fn close(&self) {
        self.hub.close();
        self.compaction.close();
    }
}

/// Commands that are applied atomically. Invisible until [`WrittenBatch::publish`].
pub struct Batch<'a> {
    state: &'a State,
    applier: MutexGuard<'a, Applier>,
    auth: AuthBatch,
    compact_revision: i64,
    has_compaction: bool,
    /// The results of this member's own proposals, by request id.
    results: Vec<(u64, Applied)>,
}

impl<'a> Batch<'a> {
    /// The applier, for writing other rows in the same batch.
    pub fn applier(&mut self) -> &mut Applier {
        &mut self.applier
    }

    /// Executes the command of the entry at `index` and `term`. Set `is_local` if this member
    /// received the request. Returns the error with which the command was rejected, if any.
    ///
    /// # Errors
    /// [`EngineError`] if storage fails. The member must stop.
    pub fn execute(
        &mut self,
        command: &Command,
        term: Term,
        index: LogIndex,
        is_local: bool,
    ) -> Result<Option<EtcdError>, EngineError> {
        // A request is added to `pending` before it is proposed. If it is not there, it was
        // cancelled or predates a restart.
        let is_awaited = is_local && self.state.pending.contains(command.request_id);
        let applied = self.apply(command, term, index, is_awaited)?;
        let revision = self.applier.compact_revision();
        if revision != self.compact_revision {
            self.state
                .compaction
                .queue_hash(self.compact_revision, revision);
            self.compact_revision = revision;
            self.has_compaction = true;
        }
        let rejection = applied.as_ref().err().copied();
        if is_awaited {
            self.results.push((command.request_id, applied));
        }
        Ok(rejection)
    }

    fn apply(
        &mut self,
        command: &Command,
        term: Term,
        index: LogIndex,
        is_awaited: bool,
    ) -> Result<Applied, EngineError> {
        let Some(request) = &command.request else {
            return Ok(Ok(CommandOutput::Done));
        };

        let mirror = &self.state.mirror;
        if !mirror.is_authoritative() && is_handled_by_source(request) {
            // The command was in flight when a live migration began to roll back to the source
            // cluster.
            return Ok(Ok(CommandOutput::AuthorityChanged));
        }
        if let Some(rejection) = self.state.alarms.rejection(request) {
            return Ok(Err(rejection));
        }
        match self.auth.check(&*self.applier, command) {
            Ok(()) => {}
            Err(ReadError::Etcd(error)) => return Ok(Err(error)),
            Err(ReadError::Engine(error)) => return Err(error),
        }

        if let Some(applied) = self.auth.apply(&mut self.applier, request, index) {
            return Ok(applied.map(CommandOutput::Auth));
        }
        if let Request::Alarm(request) = request {
            let alarms = self.state.alarms.apply(&mut self.applier, request);
            return Ok(Ok(CommandOutput::Alarms(alarms)));
        }
        match request {
            Request::MirrorBatch(batch) => return self.apply_mirrored(batch, index),
            Request::CutoverStep(step) => {
                let mirror = &self.state.mirror;
                let took_effect = mirror.apply(&mut self.applier, step, term);
                if took_effect && step.step() == Step::Commit && mirror.is_mirroring() {
                    // A rollback has completed, so the source cluster now expires the leases.
                    // Reloading them from the store stops this member from expiring them.
                    self.state.leases.load(&self.state.reader())?;
                }
                return Ok(Ok(CommandOutput::Cutover(took_effect)));
            }
            _ => {}
        }

        let started = Instant::now();
        let result = if is_awaited {
            self.applier.execute(command, term)?
        } else {
            self.applier.execute_without_response(command, term)?
        };
        let took = started.elapsed();
        let expected = self.state.warning_apply_duration;
        if took > expected {
            slow_requests::warn_slow_command(took, expected, command, &result);
        }
        Ok(result.map(CommandOutput::Store))
    }

    fn apply_mirrored(
        &mut self,
        batch: &MirrorBatch,
        index: LogIndex,
    ) -> Result<Applied, EngineError> {
        // These changes were in flight when this cluster became authoritative.
        if !self.state.mirror.is_mirroring() {
            if self.state.mirror.is_authoritative() && !batch.granted_leases.is_empty() {
                // Apply the lease grants anyway, because the source has already acknowledged them
                // to a client.
                let late_grants = MirrorBatch {
                    granted_leases: batch.granted_leases.clone(),
                    ..MirrorBatch::default()
                };
                // The batch changes no keys, so it cannot fail with a revision gap or a divergence.
                let _ = self.applier.apply_mirrored(&late_grants)?;
            }
            return Ok(Ok(match batch.auth_change {
                Some(_) => CommandOutput::AuthorityChanged,
                None => CommandOutput::MirrorBatch(Ok(())),
            }));
        }

        let outcome = self.applier.apply_mirrored(batch)?;
        let mirror = &self.state.mirror;
        mirror.record_status(&mut self.applier, batch, index);
        mirror.record_term(&mut self.applier, batch.term);

        if let Some(users) = &batch.users {
            self.auth.replace(&mut self.applier, users)?;
            mirror.set_replayed_auth_changes(&mut self.applier, false);
        }
        let change = batch.auth_change.as_ref();
        if let Some(request) = change.and_then(|command| command.request.as_ref()) {
            // An error means that the change has already been mirrored.
            let _ = self.auth.apply(&mut self.applier, request, index);
            mirror.set_replayed_auth_changes(&mut self.applier, true);
        }

        let outcome = outcome.map(|mirrored| mirror.record_changes(&mirrored, &batch.forwarded));
        Ok(Ok(CommandOutput::MirrorBatch(outcome)))
    }

    /// Writes the batch to the engine.
    ///
    /// # Errors
    /// [`EngineError`] if the write fails. The member must stop.
    pub fn commit(mut self) -> Result<WrittenBatch<'a>, EngineError> {
        let started = Instant::now();
        let committed = self.applier.commit_and_pin()?;
        METRICS
            .engine_commit
            .observe(started.elapsed().as_secs_f64());
        if committed.counts_rebuilt {
            tracing::warn!(
                revision = committed.revision,
                "the stored key counts were wrong and have been rebuilt; no keys were lost, but the disk may be \
                 failing: stop this member, and run `metastoreutl verify` on its data directory"
            );
        }
        Ok(WrittenBatch {
            state: self.state,
            committed,
            auth: self.auth,
            has_compaction: self.has_compaction,
            results: self.results,
        })
    }
}

/// A batch that has been written but not yet published.
#[must_use = "the change is not visible before it is published"]
pub struct WrittenBatch<'a> {
    state: &'a State,
    committed: Committed,
    auth: AuthBatch,
    has_compaction: bool,
    results: Vec<(u64, Applied)>,
}

impl WrittenBatch<'_> {
    /// Makes the batch visible to readers and watchers, and completes the waiting requests.
    pub fn publish(self) {
        let Self {
            state,
            committed,
            auth,
            has_compaction,
            results,
        } = self;
        if state.auth.publish(auth) {
            state.cancel_unauthorized_watches();
        }
        state.update_size();
        let may_have_grown = !committed.events.is_empty() || !committed.lease_changes.is_empty();
        if may_have_grown && !state.alarms.is_nospace() {
            state.space.report_if_over_quota();
        }
        state.leases.apply(&committed.lease_changes);
        record_lease_metrics(&committed.lease_changes);
        state.hub.publish(committed.events, committed.revision);
        state.mirror.publish(committed.revision);
        if has_compaction {
            state.compaction.wake();
        }
        for (request_id, output) in results {
            state.pending.complete(request_id, output);
        }
    }
}

fn record_lease_metrics(changes: &[LeaseChange]) {
    for change in changes {
        match change {
            LeaseChange::Granted { ttl, .. } => {
                METRICS.leases_granted.inc();
                METRICS.lease_ttl.observe(*ttl as f64);
            }
            LeaseChange::Revoked { .. } => METRICS.leases_revoked.inc(),
            LeaseChange::Checkpointed { .. } => {}
        }
    }
}
