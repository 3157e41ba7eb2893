//! Translates etcd's log entries into MetaStore's.
//!
//! Entries that etcd had logged but not yet applied may have been acknowledged. They are copied to
//! our log in order, with their terms, and Raft decides whether they are committed.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use metastore_data_directory::members::MemberList;
use metastore_proto::internal::{
    ClusterVersionSet, Command, DowngradeInfoSet, LeaseRevokeCommand, MemberPublish, MemberRecord,
    MemberUpdate, MembershipCommand, UserAddCommand, UserChangePasswordCommand, command::Request,
    membership_command::Change,
};
use metastore_proto::{LogIndex, MemberId, Term, peer};
use metastore_raft_log::LogEntry;
use prost::Message;
use sha2::{Digest, Sha256};

use super::error::ImportError;
use super::etcd_messages::{EtcdConfChangeContext, EtcdRequest, EtcdV2Request, StoredMember};
use crate::format::etcd_log::{EtcdConfChange, EtcdEntry};
use metastore_auth::password;

const NORMAL: i32 = 0;
/// The entry type of a membership change.
pub const CONF_CHANGE: i32 = 1;

const ADD_VOTER: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

/// Converts the member list to a Raft membership.
pub fn raft_membership(member_list: &MemberList) -> peer::Membership {
    peer::Membership {
        configurations: vec![peer::VoterSet {
            voters: member_list.voters().map(|member| member.id).collect(),
        }],
        members: member_list.members.keys().map(|id| id.0).collect(),
    }
}

/// Whether an entry may change the membership, member attributes or the cluster version.
pub fn is_cluster_request(entry: &EtcdEntry) -> bool {
    match &entry.data {
        _ if entry.kind.unwrap_or_default() != NORMAL => true,
        Some(data) if !data.is_empty() => {
            EtcdRequest::from_entry_data(data.clone()).is_ok_and(|request| {
                request.v2.is_some()
                    || request.cluster_version_set.is_some()
                    || request.member_attributes_set.is_some()
            })
        }
        _ => false,
    }
}

/// Translates `entries`, and applies their membership changes to `member_list`. `lease_ttl_min` is
/// in seconds.
///
/// # Errors
/// [`ImportError::Rejected`] for an entry that is corrupt or has no MetaStore equivalent.
pub fn translate(
    entries: &[EtcdEntry],
    member_list: &mut MemberList,
    lease_ttl_min: i64,
) -> Result<Vec<LogEntry>, ImportError> {
    let mut translated = Vec::with_capacity(entries.len());
    for entry in entries {
        let index = entry.index.unwrap_or_default();
        let data = entry.data.clone().unwrap_or_default();
        let payload = match entry.kind.unwrap_or_default() {
            // A new leader's no-op entry.
            NORMAL if data.is_empty() => peer::EntryPayload::default(),
            NORMAL => command_payload(translate_request(data, index, lease_ttl_min)?, member_list),
            CONF_CHANGE => translate_conf_change(data, index, member_list)?,
            _ => return Err(unsupported_entry(index, "a joint consensus change")),
        };
        translated.push(LogEntry {
            // etcd counts entries from 1, openraft from 0.
            index: LogIndex(index - 1),
            term: Term(entry.term.unwrap_or_default()),
            payload: payload.encode_to_vec().into(),
        });
    }
    Ok(translated)
}

/// Wraps a command in an entry, and applies any member update to `member_list`.
fn command_payload(command: Command, member_list: &mut MemberList) -> peer::EntryPayload {
    match &command.request {
        Some(Request::MemberPublish(publish)) => {
            if let Some(member) = member_list.members.get_mut(&MemberId(publish.id)) {
                member.name.clone_from(&publish.name);
                member.client_urls.clone_from(&publish.client_urls);
            }
        }
        Some(Request::MemberUpdate(update)) => {
            if let Some(member) = member_list.members.get_mut(&MemberId(update.id)) {
                member.peer_urls.clone_from(&update.peer_urls);
            }
        }
        Some(Request::ClusterVersionSet(set)) => {
            member_list.cluster_version = Some(set.version.clone());
        }
        _ => {}
    }
    peer::EntryPayload {
        command: Some(command.encode_to_vec().into()),
        membership: None,
    }
}

fn unsupported_entry(index: u64, what: &str) -> ImportError {
    ImportError::Rejected(format!(
        "entry {index} of etcd's log cannot be imported: it is {what}; start etcd once more on this directory and \
         stop it with SIGTERM, or restore a snapshot"
    ))
}

fn damaged_entry(index: u64, error: impl std::fmt::Display) -> ImportError {
    unsupported_entry(index, &format!("damaged ({error})"))
}

fn translate_request(data: Bytes, index: u64, lease_ttl_min: i64) -> Result<Command, ImportError> {
    let request =
        EtcdRequest::from_entry_data(data).map_err(|error| damaged_entry(index, error))?;
    let has_no_effect = request.has_no_effect();
    let auth_change = translate_auth_request(&request, index)?;
    let header = request.header.unwrap_or_default();

    let translated = if let Some(request) = request.v2 {
        translate_v2_request(&request, index)?
    } else if let Some(put) = request.put {
        Some(Request::Put(put))
    } else if let Some(delete) = request.delete_range {
        Some(Request::DeleteRange(delete))
    } else if let Some(txn) = request.txn {
        Some(Request::Txn(txn))
    } else if let Some(compaction) = request.compaction {
        Some(Request::Compaction(compaction))
    } else if let Some(mut grant) = request.lease_grant {
        // etcd enforces the minimum TTL when it applies the entry.
        grant.ttl = grant.ttl.max(lease_ttl_min);
        Some(Request::LeaseGrant(grant))
    } else if let Some(revoke) = request.lease_revoke {
        Some(Request::LeaseRevoke(LeaseRevokeCommand {
            id: revoke.id,
            expired_in_term: 0,
        }))
    } else if let Some(checkpoint) = request.lease_checkpoint {
        Some(Request::LeaseCheckpoint(checkpoint))
    } else if let Some(alarm) = request.alarm {
        Some(Request::Alarm(alarm))
    } else if let Some(set) = request.cluster_version_set {
        let version = set.version;
        Some(Request::ClusterVersionSet(ClusterVersionSet { version }))
    } else if let Some(set) = request.member_attributes_set {
        let attributes = set.attributes.unwrap_or_default();
        Some(Request::MemberPublish(MemberPublish {
            id: set.member_id,
            name: attributes.name,
            client_urls: attributes.client_urls,
        }))
    } else if let Some(set) = request.downgrade_info_set {
        Some(Request::DowngradeInfoSet(DowngradeInfoSet {
            enabled: set.enabled,
            target_version: if set.enabled {
                set.version
            } else {
                String::new()
            },
        }))
    } else if has_no_effect {
        None
    } else if let Some(change) = auth_change {
        Some(change)
    } else {
        return Err(unsupported_entry(index, "a request of an unknown kind"));
    };

    Ok(Command {
        origin_member: 0,
        request_id: 0,
        username: header.username,
        auth_revision: header.auth_revision,
        copied_bytes_max: 0,
        request: translated,
    })
}

/// Translates a v2 request. Returns `None` for v2 keys, which MetaStore does not support.
fn translate_v2_request(
    request: &EtcdV2Request,
    index: u64,
) -> Result<Option<Request>, ImportError> {
    let path = request.path.strip_prefix("/0/").unwrap_or_default();
    if request.method != "PUT" {
        return Ok(None);
    }
    if path == "version" {
        let version = request.value.clone();
        return Ok(Some(Request::ClusterVersionSet(ClusterVersionSet {
            version,
        })));
    }
    let member = path.strip_prefix("members/");
    let Some(id) = member.and_then(|member| member.strip_suffix("/attributes")) else {
        return Ok(None);
    };
    let id = u64::from_str_radix(id, 16).map_err(|error| damaged_entry(index, error))?;
    let attributes: StoredMember =
        serde_json::from_str(&request.value).map_err(|error| damaged_entry(index, error))?;
    Ok(Some(Request::MemberPublish(MemberPublish {
        id,
        name: attributes.name,
        client_urls: attributes.client_urls,
    })))
}

fn translate_auth_request(
    request: &EtcdRequest,
    index: u64,
) -> Result<Option<Request>, ImportError> {
    let request_id = request.header.as_ref().map_or(0, |header| header.id);
    // Since etcd 3.5, the entry holds the base64-encoded password hash. In 3.4 it holds the
    // plaintext password.
    let password_hash = |user: &str, hash: &str, password: &str| {
        if hash.is_empty() && !password.is_empty() {
            let salt = Sha256::digest(format!("{index}/{request_id}/{user}"));
            let salt = *salt.first_chunk().expect("a digest has 32 bytes");
            password::hash_legacy_plaintext(password, salt)
                .map_err(|error| damaged_entry(index, error))
        } else {
            BASE64
                .decode(hash)
                .map(Bytes::from)
                .map_err(|error| damaged_entry(index, error))
        }
    };

    Ok(if let Some(enable) = request.auth_enable {
        Some(Request::AuthEnable(enable))
    } else if let Some(disable) = request.auth_disable {
        Some(Request::AuthDisable(disable))
    } else if let Some(add) = request.auth_user_add.clone() {
        Some(Request::AuthUserAdd(UserAddCommand {
            password_hash: password_hash(&add.name, &add.hashed_password, &add.password)?,
            name: add.name,
            options: add.options,
        }))
    } else if let Some(delete) = request.auth_user_delete.clone() {
        Some(Request::AuthUserDelete(delete))
    } else if let Some(change) = request.auth_user_change_password.clone() {
        Some(Request::AuthUserChangePassword(UserChangePasswordCommand {
            password_hash: password_hash(&change.name, &change.hashed_password, &change.password)?,
            name: change.name,
        }))
    } else if let Some(grant) = request.auth_user_grant_role.clone() {
        Some(Request::AuthUserGrantRole(grant))
    } else if let Some(revoke) = request.auth_user_revoke_role.clone() {
        Some(Request::AuthUserRevokeRole(revoke))
    } else if let Some(add) = request.auth_role_add.clone() {
        Some(Request::AuthRoleAdd(add))
    } else if let Some(delete) = request.auth_role_delete.clone() {
        Some(Request::AuthRoleDelete(delete))
    } else if let Some(grant) = request.auth_role_grant_permission.clone() {
        Some(Request::AuthRoleGrantPermission(grant))
    } else {
        request
            .auth_role_revoke_permission
            .clone()
            .map(Request::AuthRoleRevokePermission)
    })
}

fn translate_conf_change(
    data: Bytes,
    index: u64,
    member_list: &mut MemberList,
) -> Result<peer::EntryPayload, ImportError> {
    let change = EtcdConfChange::decode(data).map_err(|error| damaged_entry(index, error))?;
    let id = change.node_id.unwrap_or_default();
    let context = change.context.unwrap_or_default();
    let context: EtcdConfChangeContext = if context.is_empty() {
        EtcdConfChangeContext::default()
    } else {
        serde_json::from_slice(&context).map_err(|error| damaged_entry(index, error))?
    };
    let member = MemberRecord {
        id,
        ..MemberRecord::from(context.member)
    };

    let kind = change.kind.unwrap_or_default();
    let change = match kind {
        UPDATE => {
            let update = MemberUpdate {
                id,
                peer_urls: member.peer_urls,
            };
            let update = Command {
                request: Some(Request::MemberUpdate(update)),
                ..Command::default()
            };
            return Ok(command_payload(update, member_list));
        }
        ADD_VOTER if context.is_promote => Change::Promote(id),
        ADD_VOTER | ADD_LEARNER => Change::Add(MemberRecord {
            is_learner: kind == ADD_LEARNER,
            ..member
        }),
        REMOVE => Change::Remove(id),
        _ => {
            return Err(unsupported_entry(
                index,
                "a membership change of an unknown kind",
            ));
        }
    };

    // etcd validates a change again when applying it, and a rejected one is a no-op.
    if member_list.check_change(&change, usize::MAX).is_err() {
        return Ok(peer::EntryPayload::default());
    }
    match &change {
        Change::Add(member) => _ = member_list.members.insert(MemberId(id), member.clone()),
        Change::Promote(_) => {
            if let Some(member) = member_list.members.get_mut(&MemberId(id)) {
                member.is_learner = false;
            }
        }
        Change::Remove(_) | Change::ForceSingle(_) => {
            member_list.members.remove(&MemberId(id));
            member_list.removed.insert(MemberId(id));
        }
    }

    let membership_command = MembershipCommand {
        origin_member: 0,
        request_id: 0,
        change: Some(change),
    };
    Ok(peer::EntryPayload {
        command: Some(membership_command.encode_to_vec().into()),
        membership: Some(raft_membership(member_list)),
    })
}
