//! Human-readable descriptions of actions, for `kubectl metastore plan`.

use std::fmt::{self, Display, Formatter};

use crate::action::{Action, StartMode, StateUpdate, TaskStep};

impl Display for Action {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let claim_verb = |deletes_claim: &bool| if *deletes_claim { "delete" } else { "retain" };
        match self {
            Self::Wait(interval) => write!(f, "wait, and check again in {} s", interval.as_secs()),
            Self::CreateState { seed } => {
                write!(f, "bootstrap a new cluster with {seed} as its first member")
            }
            Self::RecreateState { cluster_id } => {
                write!(f, "adopt the running cluster {cluster_id:x}")
            }
            Self::UpdateState(change) => change.fmt(f),
            Self::ApplySharedObjects => f.write_str("update the objects that all members share"),
            Self::SignCertificates => f.write_str("issue the certificates that are due"),
            Self::CreateMember { name, start } => {
                write!(f, "create the member {name}, which will {start}")
            }
            Self::SetStartMode { name, start, .. } => write!(f, "configure {name} to {start}"),
            Self::Roll { name } => write!(
                f,
                "restart {name} with the current Pod template and configuration"
            ),
            Self::Pin { name } => {
                write!(f, "keep edits of the StatefulSet {name} from restarting it")
            }
            Self::ForceNewCluster { name } => write!(f, "restart {name} as the only member"),
            Self::Scale { name, replicas: 0 } => write!(f, "stop {name}"),
            Self::Scale { name, .. } => write!(f, "start {name}"),
            Self::Fence { name } => write!(f, "stop {name} until it is replaced"),
            Self::DeleteMember {
                name,
                deletes_claim,
            } => {
                write!(
                    f,
                    "delete {name}, and {} its volume",
                    claim_verb(deletes_claim)
                )
            }
            Self::RetireClaim { name } => {
                write!(f, "retain the volume of the former member {name}")
            }
            Self::ExpandVolume { name, bytes } => {
                write!(f, "expand the volume of {name} to {}Mi", bytes >> 20)
            }
            Self::AddLearner { name, .. } => write!(f, "add {name} as a learner"),
            Self::Promote { name, .. } => write!(f, "promote {name} to a voter"),
            Self::MoveLeader { from, to } => {
                write!(f, "transfer leadership from {from:x} to {to:x}")
            }
            Self::RemoveMember { name, .. } => write!(f, "remove {name} from the cluster"),
            Self::UpdatePeerUrl { name, peer_url, .. } => {
                write!(f, "change the peer URL of {name} to {peer_url}")
            }
            Self::CompactForSpace { revision } => {
                write!(f, "compact at revision {revision} to free space")
            }
            Self::Defragment { name } => write!(f, "defragment {name}"),
            Self::Disarm(alarm) => {
                write!(
                    f,
                    "disarm the {} alarm of {:x}",
                    alarm.kind, alarm.member_id
                )
            }
            Self::EnableAuth => f.write_str("enable authentication"),
            Self::SetRootPassword => f.write_str("set the root password from its Secret"),
            Self::ResetRootPassword { name } => {
                write!(f, "restart {name} to reset the root password")
            }
            Self::DisableAuth => f.write_str("disable authentication"),
            Self::Task { name, step } => write!(f, "for the task {name}, {step}"),
            Self::VerifyHistory => f.write_str("verify the archive with a test restore"),
            Self::CheckStore { name } => write!(f, "check the backup store {name}"),
            Self::SetFinalizer { present: true } => f.write_str("add the finalizer"),
            Self::SetFinalizer { present: false } => f.write_str("remove the finalizer"),
            Self::DeleteData => {
                f.write_str("delete the volumes, Secrets and identity ConfigMap of the cluster")
            }
        }
    }
}

impl Display for StateUpdate {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::RecordClusterId(id) => write!(f, "record the cluster id {id:x}"),
            Self::SetPendingMember(Some(name)) => write!(f, "start adding member {name}"),
            Self::SetPendingMember(None) => f.write_str("record that no member is being added"),
            Self::SetMemberToReplace(Some(name)) | Self::ReplacementStarted(name) => {
                write!(f, "start replacing {name}")
            }
            Self::SetMemberToReplace(None) => f.write_str("record that the replacement has ended"),
            Self::SetSurvivor(Some(name)) => write!(f, "start recovering the cluster from {name}"),
            Self::SetSurvivor(None) => f.write_str("record that the recovery is complete"),
            Self::PlanCompaction(Some(revision)) => {
                write!(f, "schedule a compaction at revision {revision}")
            }
            Self::PlanCompaction(None) => f.write_str("cancel the scheduled compaction"),
            Self::Compacted(revision) => write!(f, "record the compaction at revision {revision}"),
            Self::UsageDropped(percent) => {
                write!(f, "record that {percent}% of the quota is in use")
            }
            Self::Relocate(name) => write!(f, "replace {name} with a member on another node"),
            Self::RelocationAbandoned => f.write_str("give up moving a member to another node"),
            Self::TaskSucceeded(name) => write!(f, "record the success of the task {name}"),
            Self::ReplaceSeed(name) => write!(f, "bootstrap the cluster with {name} instead"),
            Self::TaskStarted { name, .. } => write!(f, "record the start of the task {name}"),
            Self::Rebalance(Some(name)) => write!(f, "move {name} to another node or zone"),
            Self::Rebalance(None) => f.write_str("record that rebalancing has finished"),
            Self::ReclaimFinished => f.write_str("record that space has been reclaimed"),
            Self::RecordAccess(_) => f.write_str("record the authentication and TLS settings"),
            Self::RecordGoodSpec => f.write_str("record this spec as the one to roll back to"),
            Self::BadTemplate(bad) => write!(f, "roll back, because {}", bad.message),
            Self::RestoreStarted(record) => {
                write!(
                    f,
                    "start restoring {} in place",
                    record.source.display_name()
                )
            }
            Self::Rebootstrap(name) => write!(f, "bootstrap the restored cluster with {name}"),
            Self::RestoreFinished => f.write_str("record that the restore is complete"),
        }
    }
}

impl Display for StartMode {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bootstrap => "bootstrap the cluster",
            Self::Join(_) => "join the cluster",
            Self::Run => {
                "start only with its existing data, and neither bootstrap nor join a cluster"
            }
        })
    }
}

impl Display for TaskStep {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begin => f.write_str("record its start"),
            Self::Defragment(name) => write!(f, "defragment {name}"),
            Self::Compact(0) => f.write_str("compact at the current revision"),
            Self::Compact(revision) => write!(f, "compact at revision {revision}"),
            Self::MoveLeader { from, to } => Action::MoveLeader {
                from: *from,
                to: *to,
            }
            .fmt(f),
            Self::VerifyConsistency => f.write_str("compare the data of all members"),
            Self::RedirectService(name) => write!(f, "point the Service {name} at this cluster"),
            Self::RevertService(name) => write!(f, "point the Service {name} back at etcd"),
            Self::CutOver => f.write_str("cut over from etcd"),
            Self::TestRestore => f.write_str("verify the backup with a test restore"),
            Self::SafetyBackup => f.write_str("back up the current data"),
            Self::StartUndo => f.write_str("start the undo"),
            Self::ReportProgress(_) => f.write_str("update its status"),
            Self::FinishUndo { result, .. } | Self::Finish { result, .. } => {
                write!(f, "record its result: {result}")
            }
        }
    }
}
