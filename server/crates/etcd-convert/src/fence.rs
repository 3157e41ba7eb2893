//! Recognizes the data directory of an etcd that a live migration has left behind.
//!
//! A cutover *fences* etcd by raising its CORRUPT alarm. From then on, etcd's data is stale, but it
//! still has the cluster's ID. Members that imported it would form a cluster that serves old data.
//!
//! An etcd member that was down during the cutover lacks the alarm. But a quorum has it in its log,
//! so the members without it cannot elect a leader.

use std::collections::BTreeSet;

use metastore_proto::etcdserverpb::alarm_request::AlarmAction;
use metastore_proto::etcdserverpb::{AlarmMember, AlarmType};
use metastore_proto::internal::{Command, command::Request};
use metastore_proto::peer::EntryPayload;
use metastore_raft_log::LogEntry;
use prost::{DecodeError, Message};

use super::error::ImportError;
use crate::format::BoltFile;

/// The upper half of every fence's ID: "META" in ASCII. It distinguishes a fence from an alarm that
/// etcd raised itself, which must not prevent an import. The member list cannot tell them apart,
/// because a restore keeps the alarms and changes the member IDs.
const ID_PREFIX: u64 = 0x4d45_5441;

/// Returns the member ID under which a cutover raises the alarm.
pub fn id(random: u32) -> u64 {
    ID_PREFIX << 32 | u64::from(random)
}

/// Fails if etcd is fenced once `entries`, the rest of its log, have been applied to `database`.
pub(crate) fn check_not_fenced(
    database: &BoltFile,
    entries: &[LogEntry],
) -> Result<(), ImportError> {
    let path = database.path().display();
    let damaged = |error| ImportError::Rejected(format!("{path}: an alarm is damaged ({error})"));

    let mut alarms = BTreeSet::new();
    for (key, _) in database.rows("alarm")? {
        let alarm = AlarmMember::decode(&*key).map_err(damaged)?;
        alarms.insert((alarm.alarm, alarm.member_id));
    }

    for entry in entries {
        if let Some(Request::Alarm(request)) = request_of(entry).map_err(damaged)? {
            let alarm = (request.alarm, request.member_id);
            if request.action == AlarmAction::Activate as i32 {
                alarms.insert(alarm);
            } else if request.action == AlarmAction::Deactivate as i32 {
                alarms.remove(&alarm);
            }
        }
    }

    let is_fence =
        |&(kind, id): &(i32, u64)| kind == AlarmType::Corrupt as i32 && id >> 32 == ID_PREFIX;
    if alarms.iter().any(is_fence) {
        return Err(ImportError::Rejected(format!(
            "{path} is stale: a live migration has cut over from this etcd. Move this data \
             directory away, and put the MetaStore member's directory in its place. If you do want \
             the data from before the cutover, convert it with `metastoreutl migrate --from-etcd`"
        )));
    }
    Ok(())
}

fn request_of(entry: &LogEntry) -> Result<Option<Request>, DecodeError> {
    let payload = EntryPayload::decode(entry.payload.clone())?;
    let command = payload.command.map(Command::decode).transpose()?;
    Ok(command.and_then(|command| command.request))
}
