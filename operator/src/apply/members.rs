//! Actions on a member's StatefulSet, ConfigMap and PVC.

use std::collections::BTreeSet;

use anyhow::anyhow;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, PersistentVolumeClaimSpec};
use kube::api::{DeleteParams, ObjectMeta};
use metastore_operator_api::{QuantityText, TlsMode, names};
use metastore_operator_core::{
    MemberObservation, MemberPhase, StartMode, force_new_cluster_hash, password_reset_hash,
};
use metastore_operator_resources::{
    MIN_NODES, MemberStart, StringMap, annotate, claim, config_map, mount_root_password,
    require_three_nodes, set_template_hash, stateful_set, storage_request, string_map,
    update_strategy,
};
use serde_json::json;

use super::Applier;
use crate::kubernetes::{apply, ignore_not_found, merge, merge_annotations, merge_metadata};
use crate::observe::RETIRED_LABEL;

/// The merge patch that sets the replicas of a StatefulSet. Its empty selector and template change
/// nothing.
fn replicas_patch(replicas: i32) -> StatefulSet {
    let spec = StatefulSetSpec {
        replicas: Some(replicas),
        ..Default::default()
    };
    StatefulSet {
        spec: Some(spec),
        ..Default::default()
    }
}

impl Applier<'_> {
    fn member_start(&self, start: &StartMode) -> anyhow::Result<MemberStart> {
        let token = || anyhow::Ok(self.persisted()?.token.clone());
        Ok(match start {
            StartMode::Bootstrap => MemberStart::Bootstrap { token: token()? },
            StartMode::Join(members) => MemberStart::Join {
                token: token()?,
                members: members.clone(),
            },
            // Needs no initial cluster token, so members can still start after the identity
            // ConfigMap is lost.
            StartMode::Run => MemberStart::Run,
        })
    }

    pub(crate) async fn create_member(&self, name: &str, start: &StartMode) -> anyhow::Result<()> {
        let client = &self.context.client;
        let (phase, restore) = match start {
            StartMode::Bootstrap => (MemberPhase::Bootstrapping, self.observed.restore.as_ref()),
            StartMode::Join(_) => (MemberPhase::Joining, None),
            StartMode::Run => (MemberPhase::Running, None),
        };
        // Write the config first, since it controls how the member may bootstrap. Leave an existing
        // PVC alone, since most of its spec is immutable.
        apply(
            client,
            &config_map(self.cluster, name, &self.member_start(start)?),
        )
        .await?;
        if *start != StartMode::Run
            && !self
                .observed
                .observation
                .orphan_claims
                .iter()
                .any(|other| other == name)
        {
            apply(client, &claim(self.cluster, name)).await?;
        }
        let mut set = stateful_set(self.cluster, name, phase.into(), 1, restore);
        self.require_spread(&mut set, phase);
        apply(client, &set).await?;
        Ok(())
    }

    pub(crate) async fn set_start_mode(
        &self,
        name: &str,
        start: &StartMode,
        member_id: Option<u64>,
    ) -> anyhow::Result<()> {
        apply(
            &self.context.client,
            &config_map(self.cluster, name, &self.member_start(start)?),
        )
        .await?;
        let phase = match start {
            StartMode::Bootstrap => MemberPhase::Bootstrapping,
            StartMode::Join(_) => MemberPhase::Joining,
            StartMode::Run => MemberPhase::Running,
        };
        let mut annotations = string_map([(names::PHASE_ANNOTATION, phase.into())]);
        if let Some(id) = member_id {
            self.record_cluster_id_on_claim(name).await?;
            annotations.insert(names::MEMBER_ID_ANNOTATION.to_owned(), format!("{id:x}"));
        }
        self.annotate(name, annotations).await
    }

    /// Records on a member's PVC which cluster it belongs to. The first member responds before the
    /// identity ConfigMap has the ID.
    async fn record_cluster_id_on_claim(&self, name: &str) -> anyhow::Result<()> {
        let response = self.member(name).and_then(|member| member.probe.response());
        let persisted = self.observed.observation.persisted.as_ref();
        let id = response.map(|response| response.cluster_id);
        let Some(id) = id.or_else(|| persisted?.cluster_id) else {
            return Ok(());
        };

        let annotations = string_map([(names::CLUSTER_ID_ANNOTATION, &format!("{id:x}"))]);
        let api = self.api::<PersistentVolumeClaim>();
        ignore_not_found(merge_annotations(&api, &names::claim(name), annotations).await)?;
        Ok(())
    }

    pub(crate) async fn annotate(&self, name: &str, annotations: StringMap) -> anyhow::Result<()> {
        merge_annotations(&self.api::<StatefulSet>(), name, annotations).await?;
        Ok(())
    }

    pub(crate) async fn roll(&self, name: &str) -> anyhow::Result<()> {
        let member = self
            .member(name)
            .ok_or_else(|| anyhow!("{name} no longer exists"))?;
        self.apply_template(member, member.desired_replicas).await
    }

    async fn apply_template(
        &self,
        member: &MemberObservation,
        replicas: i32,
    ) -> anyhow::Result<()> {
        let name = &member.name;
        let (start, restore) = match member.phase {
            MemberPhase::Bootstrapping => (
                self.member_start(&StartMode::Bootstrap)?,
                self.observed.restore.as_ref(),
            ),
            MemberPhase::Joining => (
                self.member_start(&StartMode::Join(
                    member.initial_cluster_for_new_member.clone(),
                ))?,
                None,
            ),
            MemberPhase::Running => (MemberStart::Run, None),
            MemberPhase::Recovering => (MemberStart::ForceNewCluster, None),
        };

        let client = &self.context.client;
        apply(client, &config_map(self.cluster, name, &start)).await?;

        let lacks_annotation = member
            .claim
            .as_ref()
            .is_some_and(|claim| !claim.requires_peer_tls);
        if lacks_annotation && self.cluster.spec.tls.peer.mode == TlsMode::Required {
            let annotations = string_map([(names::PEER_TLS_ANNOTATION, "true")]);
            merge_annotations(
                &self.api::<PersistentVolumeClaim>(),
                &names::claim(name),
                annotations,
            )
            .await?;
        }

        let mut set = stateful_set(self.cluster, name, member.phase.into(), replicas, restore);
        self.require_spread(&mut set, member.phase);
        apply(client, &set).await?;
        Ok(())
    }

    /// Applies `spread: Required` strictly, unless that could keep a member with data from starting
    /// again.
    fn require_spread(&self, set: &mut StatefulSet, phase: MemberPhase) {
        let members = self.observed.observation.members.iter();
        let nodes: BTreeSet<_> = members
            .filter_map(|member| member.pod.as_ref()?.node.as_ref())
            .collect();

        let is_new = matches!(phase, MemberPhase::Bootstrapping | MemberPhase::Joining);
        if is_new || i32::try_from(nodes.len()).is_ok_and(|count| count >= MIN_NODES) {
            require_three_nodes(self.cluster, set);
        }
    }

    pub(crate) async fn pin(&self, name: &str) -> anyhow::Result<()> {
        let patch = json!({"spec": {"updateStrategy": update_strategy(true)}});
        merge(&self.api::<StatefulSet>(), name, &patch).await?;
        Ok(())
    }

    pub(crate) async fn force_new_cluster(&self, name: &str) -> anyhow::Result<()> {
        let client = &self.context.client;
        let phase = MemberPhase::Recovering.into();
        // Set the phase annotation first. The config below forces a new cluster on every start, and
        // the operator reverts that config only for members in the Recovering phase.
        self.annotate(name, string_map([(names::PHASE_ANNOTATION, phase)]))
            .await?;
        apply(
            client,
            &config_map(self.cluster, name, &MemberStart::ForceNewCluster),
        )
        .await?;
        let mut set = stateful_set(self.cluster, name, phase, 1, None);
        // Use a special template hash, so that the member restarts now, and again later without
        // `force-new-cluster`.
        let generation = self.observed.observation.generation;
        set_template_hash(&mut set, &force_new_cluster_hash(generation));
        apply(client, &set).await?;
        Ok(())
    }

    pub(crate) async fn reset_root_password(&self, name: &str) -> anyhow::Result<()> {
        let client = &self.context.client;
        let start = MemberStart::ResetRootPassword;
        apply(client, &config_map(self.cluster, name, &start)).await?;
        let phase = MemberPhase::Running.into();
        let mut set = stateful_set(self.cluster, name, phase, 1, None);
        mount_root_password(self.cluster, &mut set);
        let version = &self.observed.observation.root_secret_version;
        let generation = self.observed.observation.generation;
        set_template_hash(&mut set, &password_reset_hash(version, generation));
        apply(client, &set).await?;
        Ok(())
    }

    pub(crate) async fn scale(&self, name: &str, replicas: i32) -> anyhow::Result<()> {
        // Without a Pod, an edited template becomes the StatefulSet's current revision, so nothing
        // shows the edit. A member with another hash gets the desired template anyway.
        let desired_hash = &self.observed.observation.desired_template_hash;
        if let Some(member) = self.member(name)
            && member.desired_replicas == 0
            && member.phase == MemberPhase::Running
            && member.template_hash == *desired_hash
        {
            return self.apply_template(member, replicas).await;
        }

        merge(&self.api::<StatefulSet>(), name, &replicas_patch(replicas)).await?;
        Ok(())
    }

    pub(crate) async fn fence(&self, name: &str) -> anyhow::Result<()> {
        let mut patch = replicas_patch(0);
        annotate(&mut patch.metadata, names::FENCED_ANNOTATION, "true");
        merge(&self.api::<StatefulSet>(), name, &patch).await?;
        Ok(())
    }

    pub(crate) async fn delete_member(
        &self,
        name: &str,
        deletes_claim: bool,
    ) -> anyhow::Result<()> {
        // Handle the PVC first: after a crash, the remaining StatefulSet shows that cleanup is
        // unfinished.
        self.retire_claim(name, deletes_claim).await?;
        ignore_not_found(
            self.api::<ConfigMap>()
                .delete(name, &DeleteParams::default())
                .await,
        )?;
        let parameters = DeleteParams::background();
        ignore_not_found(self.api::<StatefulSet>().delete(name, &parameters).await)?;
        Ok(())
    }

    pub(crate) async fn retire_claim(&self, name: &str, deletes_claim: bool) -> anyhow::Result<()> {
        let api = self.api::<PersistentVolumeClaim>();
        let claim = names::claim(name);
        if deletes_claim {
            ignore_not_found(api.delete(&claim, &DeleteParams::default()).await)?;
        } else {
            let labels = Some(string_map([(RETIRED_LABEL, "true")]));
            let metadata = ObjectMeta {
                labels,
                ..Default::default()
            };
            ignore_not_found(merge_metadata(&api, &claim, metadata).await)?;
        }
        Ok(())
    }

    pub(crate) async fn expand_volume(&self, name: &str, bytes: u64) -> anyhow::Result<()> {
        // If the new size equals the size in the spec, keep the spec's notation, such as `20Gi`.
        let size = &self.cluster.spec.storage.size;
        let size = if size.units() == Some(bytes) {
            size.clone()
        } else {
            QuantityText::from_bytes(bytes)
        };
        let resources = Some(storage_request(&size));
        let spec = Some(PersistentVolumeClaimSpec {
            resources,
            ..Default::default()
        });
        let patch = PersistentVolumeClaim {
            spec,
            ..Default::default()
        };
        merge(
            &self.api::<PersistentVolumeClaim>(),
            &names::claim(name),
            &patch,
        )
        .await?;
        Ok(())
    }
}
