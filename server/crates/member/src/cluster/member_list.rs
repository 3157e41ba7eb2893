//! The in-memory member list.
//!
//! The list is replicated: only the apply thread changes it, in the same batch as the applied
//! position. Readers see an immutable snapshot.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use metastore_data_directory::members::{
    CLUSTER_VERSION_KEY, DOWNGRADE_KEY, MemberList, member_key, removed_key,
};
use metastore_proto::MemberId;
use metastore_proto::error_text::EtcdError;
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{
    Bootstrap, DowngradeInfoSet, MemberPublish, MemberRecord, MemberUpdate, MembershipCommand,
    membership_command,
};
use metastore_store::Applier;
use metastore_store::engine::Table;
use prost::Message;

/// Whether a request concerns the cluster rather than a keyspace.
pub fn is_cluster_request(request: &Request) -> bool {
    matches!(
        request,
        Request::Bootstrap(_)
            | Request::MemberPublish(_)
            | Request::MemberUpdate(_)
            | Request::ClusterVersionSet(_)
            | Request::DowngradeInfoSet(_)
    )
}

/// The current [`MemberList`], shared between one writer (the apply thread) and many readers.
#[derive(Debug, Default)]
pub struct SharedMemberList {
    current: ArcSwap<MemberList>,
}

impl SharedMemberList {
    /// Wraps a loaded member list.
    pub fn new(member_list: MemberList) -> Self {
        Self {
            current: ArcSwap::from_pointee(member_list),
        }
    }

    /// The member list as of the last applied command.
    pub fn current(&self) -> Arc<MemberList> {
        self.current.load_full()
    }

    /// Whether `id` is a learner now; cheaper than [`SharedMemberList::current`].
    pub fn is_learner(&self, id: MemberId) -> bool {
        self.current.load().is_learner(id)
    }

    /// Replaces the member list after a snapshot has been installed.
    pub fn replace(&self, member_list: MemberList) {
        self.current.store(Arc::new(member_list));
    }

    /// Applies a cluster request and returns the resulting member list.
    ///
    /// # Errors
    /// `MemberNotFound` or `PeerURLExist` for an invalid member update.
    pub fn apply(
        &self,
        applier: &mut Applier,
        request: Request,
    ) -> Result<Vec<MemberRecord>, EtcdError> {
        match request {
            Request::Bootstrap(bootstrap) => self.apply_bootstrap(applier, bootstrap),
            Request::MemberPublish(publish) => self.apply_publish(applier, publish),
            Request::MemberUpdate(update) => self.apply_update(applier, update)?,
            Request::ClusterVersionSet(set) => self.apply_cluster_version(applier, set.version),
            Request::DowngradeInfoSet(set) => self.apply_downgrade(applier, set),
            other => unreachable!("{other:?} is not a cluster request"),
        }
        Ok(self.list())
    }

    /// Applies the initial members. Ignored if there already are members.
    fn apply_bootstrap(&self, applier: &mut Applier, bootstrap: Bootstrap) {
        if !self.current().members.is_empty() {
            return;
        }
        self.update(|member_list| {
            for member in bootstrap.members {
                log_addition(&member);
                put_member(applier, &member);
                member_list.members.insert(member.id(), member);
            }
        });
    }

    /// Applies a membership change. Raft has already changed its configuration, so it is too late
    /// to reject the change. Validate it with [`MemberList::check_change`] before proposing.
    pub fn apply_membership(
        &self,
        applier: &mut Applier,
        command: MembershipCommand,
    ) -> Vec<MemberRecord> {
        let Some(change) = command.change else {
            return self.list();
        };

        log_change(&change);
        self.update(|member_list| match change {
            membership_command::Change::Add(member) => {
                put_member(applier, &member);
                member_list.members.insert(member.id(), member);
            }
            membership_command::Change::Remove(id) => {
                applier.delete_row(Table::Members, member_key(MemberId(id)));
                applier.put_row(Table::Members, removed_key(MemberId(id)), Bytes::new());
                member_list.members.remove(&MemberId(id));
                member_list.removed.insert(MemberId(id));
            }
            membership_command::Change::Promote(id) => {
                if let Some(member) = member_list.members.get_mut(&MemberId(id)) {
                    member.is_learner = false;
                    put_member(applier, member);
                }
            }
            membership_command::Change::ForceSingle(id) => {
                force_single_member(applier, member_list, MemberId(id))
            }
        });

        self.list()
    }

    /// Applies a started member's name and client URLs.
    fn apply_publish(&self, applier: &mut Applier, publish: MemberPublish) {
        self.update(|member_list| {
            if let Some(member) = member_list.members.get_mut(&MemberId(publish.id)) {
                member.name = publish.name;
                member.client_urls = publish.client_urls;
                put_member(applier, member);
            }
        });
    }

    fn apply_update(&self, applier: &mut Applier, update: MemberUpdate) -> Result<(), EtcdError> {
        let member_list = self.current();
        let id = MemberId(update.id);
        if member_list.removed.contains(&id) || !member_list.members.contains_key(&id) {
            return Err(EtcdError::MemberNotFound);
        }
        let is_url_in_use = member_list.members.values().any(|member| {
            member.id != update.id
                && member
                    .peer_urls
                    .iter()
                    .any(|url| update.peer_urls.contains(url))
        });
        if is_url_in_use {
            return Err(EtcdError::PeerURLExist);
        }
        tracing::info!(
            "updated-remote-peer-id" = format!("{:x}", update.id),
            "updated-remote-peer-urls" = ?update.peer_urls,
            "updated member"
        );
        self.update(|member_list| {
            if let Some(member) = member_list.members.get_mut(&id) {
                member.peer_urls = update.peer_urls;
                put_member(applier, member);
            }
        });
        Ok(())
    }

    fn apply_cluster_version(&self, applier: &mut Applier, version: String) {
        applier.put_row(
            Table::Members,
            Bytes::from_static(CLUSTER_VERSION_KEY),
            version.clone().into(),
        );
        let before = self.current();
        self.update(|member_list| member_list.cluster_version = Some(version));
        log_cluster_version(&before, &self.current());
    }

    fn apply_downgrade(&self, applier: &mut Applier, set: DowngradeInfoSet) {
        let key = Bytes::from_static(DOWNGRADE_KEY);
        if set.enabled {
            applier.put_row(Table::Members, key, set.target_version.clone().into());
        } else {
            applier.delete_row(Table::Members, key);
        }
        let target = set.enabled.then_some(set.target_version);
        self.update(|member_list| member_list.downgrade_target = target);
    }

    /// All members.
    pub fn list(&self) -> Vec<MemberRecord> {
        self.current().members.values().cloned().collect()
    }

    fn update(&self, edit: impl FnOnce(&mut MemberList)) {
        let mut member_list = MemberList::clone(&self.current());
        edit(&mut member_list);
        self.current.store(Arc::new(member_list));
    }
}

/// Logs a membership change, using etcd's messages.
fn log_change(change: &membership_command::Change) {
    match change {
        membership_command::Change::Add(member) => log_addition(member),
        membership_command::Change::Remove(id) => {
            tracing::info!(
                "removed-remote-peer-id" = format!("{id:x}"),
                "removed member"
            )
        }
        membership_command::Change::Promote(id) => {
            tracing::info!("promoted-member-id" = format!("{id:x}"), "promote member")
        }
        // Already logged at startup.
        membership_command::Change::ForceSingle(_) => {}
    }
}

fn log_addition(member: &MemberRecord) {
    tracing::info!(
        "added-peer-id" = format!("{:x}", member.id),
        "added-peer-peer-urls" = ?member.peer_urls,
        "added-peer-is-learner" = member.is_learner,
        "added member"
    );
}

/// Logs a cluster version change, using etcd's messages. Downgrade tools wait for the "ready to
/// downgrade" line.
fn log_cluster_version(before: &MemberList, after: &MemberList) {
    let Some(version) = after.version() else {
        return;
    };

    match before.version() {
        None => {
            tracing::info!(
                "cluster-version" = version.major_minor(),
                "set initial cluster version"
            )
        }
        Some(old) => {
            tracing::info!(
                from = old.major_minor(),
                to = version.major_minor(),
                "updated cluster version"
            )
        }
    }

    if after.storage_version() == before.storage_version() {
        return;
    }
    tracing::info!(
        "new-storage-version" = version.to_string(),
        "updated storage version"
    );
    if let Some(target) = &after.downgrade_target {
        tracing::info!(
            "target-version" = target,
            "server-version" = metastore_proto::version::ETCD_VERSION,
            "The server is ready to downgrade"
        );
    }
}

/// Removes all members except `id`, and makes that member a voter.
fn force_single_member(applier: &mut Applier, member_list: &mut MemberList, id: MemberId) {
    let others: Vec<MemberId> = member_list
        .members
        .keys()
        .copied()
        .filter(|other| *other != id)
        .collect();
    for other in others {
        applier.delete_row(Table::Members, member_key(other));
        applier.put_row(Table::Members, removed_key(other), Bytes::new());
        member_list.members.remove(&other);
        member_list.removed.insert(other);
    }
    if let Some(member) = member_list.members.get_mut(&id) {
        member.is_learner = false;
        put_member(applier, member);
    }
}

fn put_member(applier: &mut Applier, member: &MemberRecord) {
    applier.put_row(
        Table::Members,
        member_key(member.id()),
        member.encode_to_vec().into(),
    );
}
