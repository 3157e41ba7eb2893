//! Executes the action that the decision logic chose. Every call is safe to retry.

mod members;
mod removal;
mod tasks;
mod users;

use anyhow::{anyhow, bail};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Secret};
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::{ByteString, NamespaceResourceScope};
use kube::api::{Api, DeleteParams, ListParams, ObjectMeta, PostParams};
use kube::{Resource, ResourceExt};
use metastore_operator_api::{JobPhase, MetaStoreCluster, names};
use metastore_operator_core::{
    Action, LoginState, MemberObservation, PersistedState, StateUpdate, change_state,
};
use metastore_operator_resources::{Cluster, history_test_restore, store_check_job, string_map};

use crate::context::Context;
use crate::kubernetes::{
    apply, child_selector, delete, display_name, ignore_not_found, is_managed, is_up_to_date,
    merge, merge_metadata, secret_string,
};
use crate::long_calls::Outcome;
use crate::member_client::{CallError, MemberClient};
use crate::observe::{
    ClusterView, DEFRAGMENTED_ANNOTATION, FINALIZER, desired_objects, is_foreign_claim,
    missing_passwords, obsolete_display_name, obsolete_objects,
};
use crate::random::{PASSWORD_LENGTH, random_string};
use crate::{certificates, persisted_state};

/// The merge patch that sets one key of a Secret.
fn secret_patch(key: &str, text: &str) -> Secret {
    let data = [(key.to_owned(), ByteString(text.as_bytes().to_vec()))];
    Secret {
        data: Some(data.into()),
        ..Default::default()
    }
}

/// How far an action has got.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Progress {
    Done,
    /// A long-running call is in flight. Apply the action again in a later reconciliation.
    InProgress,
}

/// Applies actions to one cluster during one reconciliation.
pub(crate) struct Applier<'a> {
    pub(crate) context: &'a Context,
    pub(crate) object: &'a MetaStoreCluster,
    pub(crate) cluster: &'a Cluster<'a>,
    pub(crate) observed: &'a ClusterView,
    pub(crate) now: Timestamp,
}

impl Applier<'_> {
    /// Executes the action.
    pub(crate) async fn apply(&self, action: &Action) -> anyhow::Result<Progress> {
        self.return_to_service(action).await;

        let result = match action {
            Action::Wait(_) => Ok(()),
            Action::CreateState { seed } => self.create_state(seed, None).await,
            Action::RecreateState { cluster_id } => self.create_state("", Some(*cluster_id)).await,
            Action::UpdateState(change) => self.update_state(change).await,
            Action::ApplySharedObjects => self.apply_shared_objects().await,
            Action::SignCertificates => self.sign_certificates().await,
            Action::CreateMember { name, start } => self.create_member(name, start).await,
            Action::SetStartMode {
                name,
                start,
                member_id,
            } => self.set_start_mode(name, start, *member_id).await,
            Action::Roll { name } => self.roll(name).await,
            Action::Pin { name } => self.pin(name).await,
            Action::ForceNewCluster { name } => self.force_new_cluster(name).await,
            Action::Scale { name, replicas } => self.scale(name, *replicas).await,
            Action::Fence { name } => self.fence(name).await,
            Action::DeleteMember {
                name,
                deletes_claim,
            } => self.delete_member(name, *deletes_claim).await,
            Action::RetireClaim { name } => self.retire_claim(name, false).await,
            Action::ExpandVolume { name, bytes } => self.expand_volume(name, *bytes).await,
            Action::AddLearner { peer_url, .. } => Ok(self.leader()?.add_learner(peer_url).await?),
            Action::Promote { id, .. } => Ok(self.leader()?.promote(*id).await?),
            Action::MoveLeader { from, to } => {
                Ok(self.client_by_id(*from)?.move_leader(*to).await?)
            }
            Action::RemoveMember { id, name } => self.remove_member(*id, name).await,
            Action::UpdatePeerUrl { id, peer_url, .. } => {
                Ok(self.leader()?.update_peer_url(*id, peer_url).await?)
            }
            Action::CompactForSpace { revision } => return self.compact_for_space(*revision).await,
            Action::Defragment { name } => return self.defragment(name).await,
            Action::Disarm(alarm) => Ok(self.leader()?.disarm(*alarm).await?),
            Action::EnableAuth => self.enable_auth().await,
            Action::SetRootPassword => self.set_root_password().await,
            Action::ResetRootPassword { name } => self.reset_root_password(name).await,
            Action::DisableAuth => Ok(self.leader()?.disable_auth().await?),
            Action::Task { name, step } => return self.run_task_step(name, step).await,
            Action::VerifyHistory => self.verify_history().await,
            Action::CheckStore { name } => self.check_store(name).await,
            Action::SetFinalizer { present } => self.set_finalizer(*present).await,
            Action::DeleteData => self.delete_data().await,
        };
        result.map(|()| Progress::Done)
    }

    /// Starts or polls the cluster's [long-running call](crate::long_calls) `name`. Returns `None`
    /// while in flight.
    async fn long_call(
        &self,
        name: &str,
        call: impl Future<Output = Outcome> + Send + 'static,
    ) -> Option<Outcome> {
        let Cluster { namespace, uid, .. } = self.cluster;
        let name = format!("{namespace}/{uid}/{name}");
        self.context.long_calls.poll(name, call).await
    }

    fn api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(&self) -> Api<K> {
        self.context.api(self.cluster.namespace)
    }

    fn persisted(&self) -> anyhow::Result<&PersistedState> {
        self.observed
            .observation
            .persisted
            .as_ref()
            .ok_or_else(|| anyhow!("the identity ConfigMap is missing"))
    }

    fn member(&self, name: &str) -> Option<&MemberObservation> {
        self.observed.observation.member(name)
    }

    /// Returns a client for the leader, falling back to any voter that responded.
    pub(crate) fn leader(&self) -> anyhow::Result<&MemberClient> {
        let responders = || {
            self.observed
                .observation
                .members
                .iter()
                .filter_map(|member| Some((member, member.probe.response()?)))
        };
        responders()
            .find(|(_, response)| response.leader_id == response.member_id)
            .or_else(|| responders().find(|(_, response)| !response.is_learner))
            .and_then(|(member, _)| self.observed.clients.get(&member.name))
            .ok_or_else(|| anyhow!("no member is responding"))
    }

    fn client_by_id(&self, id: u64) -> anyhow::Result<&MemberClient> {
        self.observed
            .observation
            .members
            .iter()
            .find(|member| {
                member
                    .probe
                    .response()
                    .is_some_and(|response| response.member_id == id)
            })
            .and_then(|member| self.observed.clients.get(&member.name))
            .ok_or_else(|| anyhow!("the member {id:x} is not responding"))
    }

    async fn create_state(&self, seed: &str, cluster_id: Option<u64>) -> anyhow::Result<()> {
        let restore = self.observed.restore.as_ref();
        let backup_name = restore.map(|restore| restore.source.display_name());
        let persisted = PersistedState {
            // When adopting running members, we cannot know how they were bootstrapped.
            restored_from: cluster_id
                .is_none()
                .then(|| backup_name.unwrap_or_default()),
            seed: seed.to_owned(),
            token: random_string(PASSWORD_LENGTH),
            cluster_id,
            access: self.cluster.spec.access(),
            ..PersistedState::default()
        };
        let name = names::identity(self.cluster.name);
        let map = ConfigMap {
            metadata: self.cluster.retained_metadata(&name),
            data: Some(persisted_state::data(&persisted)),
            ..ConfigMap::default()
        };
        // Create rather than apply: if the ConfigMap exists, another operator has bootstrapped the
        // cluster.
        self.api::<ConfigMap>()
            .create(&PostParams::default(), &map)
            .await?;
        Ok(())
    }

    /// Updates the identity ConfigMap, which holds the operator's persistent state for the cluster,
    /// with optimistic concurrency control.
    async fn update_state(&self, change: &StateUpdate) -> anyhow::Result<()> {
        let observed = &self.observed.observation;
        let api = self.api::<ConfigMap>();
        let name = names::identity(self.cluster.name);
        let mut map = api.get(&name).await?;
        let changed = change_state(persisted_state::read(&map)?, change, observed, self.now);
        map.data = Some(persisted_state::data(&changed));
        api.replace(&name, &PostParams::default(), &map).await?;
        // The Job that test-restored the backup may still count toward the ResourceQuota. Clean it
        // up, so that the restored cluster's first member can start.
        if let StateUpdate::RestoreStarted(record) = change
            && let Some(task) = observed.tasks.iter().find(|task| task.name == record.task)
        {
            self.clean_up_test_restore(&task.uid).await?;
        }
        Ok(())
    }

    async fn sign_certificates(&self) -> anyhow::Result<()> {
        let observed = &self.observed.observation.certificates;
        let client = &self.context.client;
        let sync_users = Box::pin(self.sync_users());
        certificates::write(client, self.cluster, observed, sync_users, self.now).await
    }

    async fn apply_shared_objects(&self) -> anyhow::Result<()> {
        let client = &self.context.client;
        // One failing object must not block the others.
        let mut first_error = self.sign_certificates().await.err();
        let observed = &self.observed.observation;
        for (name, user, password) in
            missing_passwords(self.cluster, observed, &self.observed.passwords)
        {
            // Set the password in the cluster too, in case an administrator has changed it by hand.
            if let Some(password) = &password
                && observed.login == LoginState::Operator
            {
                self.leader()?.set_password(user, password).await?;
            }
            self.write_password(&name, user, password).await?;
        }

        // The StatefulSets are adopted last, because the orphans among them trigger this step.
        if !self.observed.orphaned_stateful_sets.is_empty() {
            certificates::adopt_orphans(client, self.cluster).await?;
        }
        for name in &self.observed.orphaned_stateful_sets {
            let owner_references = Some(vec![self.cluster.owner()]);
            let metadata = ObjectMeta {
                owner_references,
                ..Default::default()
            };
            ignore_not_found(
                merge_metadata(&self.api::<ConfigMap>(), name, metadata.clone()).await,
            )?;
            merge_metadata(&self.api::<StatefulSet>(), name, metadata).await?;
        }
        for (name, patch) in &self.observed.claim_patches {
            let result = merge(&self.api::<PersistentVolumeClaim>(), name, patch).await;
            if let Err(error) = ignore_not_found(result) {
                first_error.get_or_insert(
                    anyhow::Error::from(error).context(format!("PersistentVolumeClaim/{name}")),
                );
            }
        }

        for object in desired_objects(self.context, self.cluster, observed) {
            let display_name = display_name(&object);
            if !observed.stale_objects.contains(&display_name) {
                continue;
            }
            let error = match apply(client, &object).await {
                Ok(written) if is_up_to_date(&serde_json::to_value(&written)?, &object) => continue,
                // Report the mismatch. Otherwise, we would silently rewrite the object in every
                // reconciliation.
                Ok(_) => anyhow!("a mutating webhook is changing what the operator writes"),
                Err(error) => error.into(),
            };
            first_error.get_or_insert(error.context(display_name));
        }
        for object in obsolete_objects(self.context, self.cluster, observed) {
            if observed
                .stale_objects
                .contains(&obsolete_display_name(&object))
                && let Err(error) = delete(client, &object).await
            {
                first_error
                    .get_or_insert(anyhow::Error::from(error).context(display_name(&object)));
            }
        }
        first_error.map_or(Ok(()), Err)
    }

    /// Stores a user's password unless the Secret already has one. Generates a password if none is
    /// given.
    async fn write_password(
        &self,
        name: &str,
        user: &str,
        password: Option<String>,
    ) -> anyhow::Result<()> {
        let password = password.unwrap_or_else(|| random_string(PASSWORD_LENGTH));
        let secrets = self.api::<Secret>();
        if let Some(existing) = secrets.get_opt(name).await? {
            if secret_string(&existing, "password").is_none() {
                let mut patch = secret_patch("password", &password);
                patch.metadata.resource_version = existing.metadata.resource_version;
                merge(&secrets, name, &patch).await?;
            }
            return Ok(());
        }
        let entries = [("username", user.to_owned()), ("password", password)];
        let secret = certificates::secret_object(self.cluster.retained_metadata(name), &entries);
        // Create rather than apply, so that we don't overwrite a Secret created concurrently.
        secrets.create(&PostParams::default(), &secret).await?;
        Ok(())
    }

    async fn compact_for_space(&self, revision: i64) -> anyhow::Result<Progress> {
        // Put the revision in the call's name, so that an earlier compaction's result is not
        // mistaken for this one's.
        let outcome = self
            .compact(&format!("compact at {revision}"), revision)
            .await?;
        let Some((phase, result)) = outcome.transpose()? else {
            // Record the revision, so that we wait for this compaction instead of starting another
            // whenever a client deletes a key.
            if self.persisted()?.planned_compaction.is_none() {
                self.update_state(&StateUpdate::PlanCompaction(Some(revision)))
                    .await?;
            }
            return Ok(Progress::InProgress);
        };
        if phase != JobPhase::Succeeded {
            bail!(result);
        }
        self.update_state(&StateUpdate::Compacted(revision)).await?;
        Ok(Progress::Done)
    }

    /// Compacts up to a revision. Returns `None` while in flight, and [`JobPhase::Failed`] if the
    /// request is rejected.
    async fn compact(&self, name: &str, revision: i64) -> anyhow::Result<Option<Outcome>> {
        let leader = self.leader()?.clone();
        let call = async move {
            match leader.compact(revision).await {
                Ok(()) => Ok((JobPhase::Succeeded, format!("compacted at {revision}"))),
                Err(CallError::Rejected(text)) => Ok((JobPhase::Failed, text)),
                Err(error) => Err(error.into()),
            }
        };
        Ok(self.long_call(name, call).await)
    }

    async fn defragment(&self, name: &str) -> anyhow::Result<Progress> {
        let client = self
            .observed
            .clients
            .get(name)
            .ok_or_else(|| anyhow!("{name} has no address"))?
            .clone();
        let call = async move {
            client.defragment().await?;
            Ok((JobPhase::Succeeded, String::new()))
        };
        let Some(outcome) = self.long_call(&format!("defragment {name}"), call).await else {
            return Ok(Progress::InProgress);
        };
        outcome?;
        let now = Timestamp::now().to_string();
        self.annotate(name, string_map([(DEFRAGMENTED_ANNOTATION, &now)]))
            .await?;
        Ok(Progress::Done)
    }

    async fn enable_auth(&self) -> anyhow::Result<()> {
        let operator_password = self.observed.passwords.operator.as_deref();
        let operator_password = operator_password
            .ok_or_else(|| anyhow!("there is no password for the operator's user"))?;
        let root_password = self.desired_root_password()?;
        self.leader()?
            .enable_auth(root_password, operator_password)
            .await?;
        self.record_root_password(root_password).await
    }

    async fn set_root_password(&self) -> anyhow::Result<()> {
        let password = self.desired_root_password()?;
        self.leader()?.set_password("root", password).await?;
        self.record_root_password(password).await
    }

    fn desired_root_password(&self) -> anyhow::Result<&str> {
        let desired = self.observed.passwords.desired_root.as_deref();
        desired.ok_or_else(|| anyhow!("there is no password for root"))
    }

    /// Records root's current password, so that we can detect a change in its Secret.
    async fn record_root_password(&self, password: &str) -> anyhow::Result<()> {
        let patch = secret_patch(names::ROOT_PASSWORD_KEY, password);
        let name = names::operator_secret(self.cluster.name);
        merge(&self.api::<Secret>(), &name, &patch).await?;
        Ok(())
    }

    async fn verify_history(&self) -> anyhow::Result<()> {
        let uses_tls = self
            .observed
            .observation
            .service_uses_tls(self.cluster.spec);
        apply(
            &self.context.client,
            &history_test_restore(self.cluster, uses_tls),
        )
        .await?;
        Ok(())
    }

    async fn check_store(&self, name: &str) -> anyhow::Result<()> {
        let persisted = self.persisted()?;
        let mut stores = self.observed.observation.stores.iter();
        let store = stores.find(|store| store.name == name);
        let (store, id) = (store.zip(persisted.cluster_id))
            .ok_or_else(|| anyhow!("the cluster does not use the backup store {name}"))?;
        let lineage = persisted.lineage.as_ref();
        let job = store_check_job(
            self.cluster,
            &store.job_name,
            (&store.spec, store.is_recovery_source),
            id,
            lineage,
        );
        apply(&self.context.client, &job).await?;
        Ok(())
    }

    async fn set_finalizer(&self, present: bool) -> anyhow::Result<()> {
        let mut finalizers: Vec<_> = self
            .object
            .finalizers()
            .iter()
            .filter(|name| *name != FINALIZER)
            .cloned()
            .collect();
        if present {
            finalizers.push(FINALIZER.to_owned());
        }
        // Pass the resource version, so that we don't drop finalizers added concurrently.
        let metadata = ObjectMeta {
            finalizers: Some(finalizers),
            resource_version: self.object.resource_version(),
            ..Default::default()
        };
        merge_metadata(&self.api::<MetaStoreCluster>(), self.cluster.name, metadata).await?;
        Ok(())
    }

    async fn delete_data(&self) -> anyhow::Result<()> {
        let api = self.api::<PersistentVolumeClaim>();
        let selector = child_selector(self.cluster.name);
        let persisted = self.observed.observation.persisted.as_ref();
        let cluster_id = persisted.and_then(|persisted| persisted.cluster_id);
        for claim in api.list(&ListParams::default().labels(&selector)).await? {
            if is_foreign_claim(&claim, cluster_id) {
                let claim = claim.name_any();
                tracing::info!(
                    claim,
                    "not deleting a PVC that has this cluster's labels: it is a copy of a \
                     member's PVC under another name, or it holds the data of a cluster with \
                     another ID"
                );
                continue;
            }
            ignore_not_found(
                api.delete(&claim.name_any(), &DeleteParams::default())
                    .await,
            )?;
        }
        let secrets = self.api::<Secret>();
        for name in [
            names::ca_secret(self.cluster.name),
            names::peer_ca_secret(self.cluster.name),
            names::root_secret(self.cluster.name),
            names::operator_secret(self.cluster.name),
        ] {
            // A Secret with this name may belong to cert-manager or to the user.
            let existing = secrets.get_opt(&name).await?;
            if existing.is_some_and(|secret| is_managed(&secret, self.cluster.name)) {
                ignore_not_found(secrets.delete(&name, &DeleteParams::default()).await)?;
            }
        }
        let name = names::identity(self.cluster.name);
        ignore_not_found(
            self.api::<ConfigMap>()
                .delete(&name, &DeleteParams::default())
                .await,
        )?;
        self.set_finalizer(false).await
    }
}
