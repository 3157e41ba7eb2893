//! Cluster alarms, which are replicated and survive restarts.
//!
//! An alarm has a member and a type. While it is active, the apply thread on every member rejects
//! the commands that its type forbids. Only a client can disarm an alarm.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use metastore_proto::MemberId;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::alarm_request::AlarmAction;
use metastore_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use metastore_proto::internal::command::Request;
use metastore_store::engine::{EngineError, Table};
use metastore_store::{Applier, Reader};
use prost::Message;

use crate::quota;

/// Bits of [`Alarms::raised_types`].
const NO_SPACE: u8 = 1;
const CORRUPT: u8 = 2;

/// The type and member of an active alarm. Unknown types are preserved.
type Alarm = (i32, u64);

/// The active alarms. Written by the apply thread, read by any thread.
#[derive(Debug, Default)]
pub struct Alarms {
    current: ArcSwap<BTreeSet<Alarm>>,
    /// Bit set of the types in `current`, so that the common case costs one atomic load.
    raised_types: AtomicU8,
}

/// The row key is the encoded message, as in etcd's bucket, so that a backup can copy it verbatim.
fn row_key((alarm, member): Alarm) -> Bytes {
    to_message(&(alarm, member)).encode_to_vec().into()
}

fn to_message(&(alarm, member_id): &Alarm) -> AlarmMember {
    AlarmMember { member_id, alarm }
}

fn type_bits(alarms: &BTreeSet<Alarm>) -> u8 {
    alarms.iter().fold(0, |raised_types, (alarm, _)| {
        raised_types
            | match AlarmType::try_from(*alarm) {
                Ok(AlarmType::Nospace) => NO_SPACE,
                Ok(AlarmType::Corrupt) => CORRUPT,
                Ok(AlarmType::None) | Err(_) => 0,
            }
    })
}

impl Alarms {
    /// Loads the stored alarms.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails or a row is corrupt. The member must stop.
    pub fn load(reader: &Reader) -> Result<Self, EngineError> {
        let alarms = Self::default();
        alarms.reload(reader)?;
        Ok(alarms)
    }

    /// Reloads the alarms after a snapshot was installed.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails or a row is corrupt. The member must stop.
    pub fn reload(&self, reader: &Reader) -> Result<(), EngineError> {
        let mut alarms = BTreeSet::new();
        for (key, _) in reader.scan_rows(Table::Alarms, b"")? {
            let alarm = AlarmMember::decode(key).map_err(|error| {
                EngineError::Corrupt(format!("a stored alarm is corrupt ({error})"))
            })?;
            alarms.insert((alarm.alarm, alarm.member_id));
        }
        self.replace(alarms);
        Ok(())
    }

    fn replace(&self, alarms: BTreeSet<Alarm>) {
        self.raised_types
            .store(type_bits(&alarms), Ordering::Relaxed);
        self.current.store(Arc::new(alarms));
    }

    /// The active alarms of a type, or all of them for `NONE`, sorted by type and member.
    pub fn list(&self, alarm: i32) -> Vec<AlarmMember> {
        self.current
            .load()
            .iter()
            .filter(|(alarm_type, _)| alarm == AlarmType::None as i32 || *alarm_type == alarm)
            .map(to_message)
            .collect()
    }

    /// The number of active alarms.
    pub fn count(&self) -> usize {
        self.current.load().len()
    }

    /// Whether this alarm is raised for this member.
    pub fn is_raised(&self, alarm: AlarmType, member: MemberId) -> bool {
        self.current.load().contains(&(alarm as i32, member.0))
    }

    /// Whether any member raised `CORRUPT`. Costs one atomic load.
    pub fn is_corrupt(&self) -> bool {
        self.raised_types.load(Ordering::Relaxed) & CORRUPT != 0
    }

    /// Whether any member raised `NOSPACE`. Costs one atomic load.
    pub fn is_nospace(&self) -> bool {
        self.raised_types.load(Ordering::Relaxed) & NO_SPACE != 0
    }

    /// The error to reject this request with, if an active alarm forbids it.
    pub fn rejection(&self, request: &Request) -> Option<EtcdError> {
        let raised_types = self.raised_types.load(Ordering::Relaxed);
        if raised_types == 0 {
            return None;
        }
        let is_write = matches!(
            request,
            Request::Put(_)
                | Request::DeleteRange(_)
                | Request::Txn(_)
                | Request::Compaction(_)
                | Request::LeaseGrant(_)
                | Request::LeaseRevoke(_)
        );
        if raised_types & CORRUPT != 0 && is_write {
            return Some(EtcdError::Corrupt);
        }
        let needs_space = match request {
            Request::Put(_) | Request::LeaseGrant(_) => true,
            Request::Txn(txn) => quota::txn_cost(txn) > 0,
            _ => false,
        };
        (raised_types & NO_SPACE != 0 && needs_space).then_some(EtcdError::NoSpace)
    }

    /// Applies an alarm request and returns the affected alarms.
    pub fn apply(&self, applier: &mut Applier, request: &AlarmRequest) -> Vec<AlarmMember> {
        let alarm = (request.alarm, request.member_id);
        match request.action() {
            AlarmAction::Get => return self.list(request.alarm),
            AlarmAction::Activate if request.alarm == AlarmType::None as i32 => return Vec::new(),
            AlarmAction::Activate => {
                let mut alarms = BTreeSet::clone(&self.current.load());
                if alarms.insert(alarm) {
                    applier.put_row(Table::Alarms, row_key(alarm), Bytes::new());
                    tracing::warn!(alarm = format_alarm(&to_message(&alarm)), "alarm raised");
                    self.replace(alarms);
                }
            }
            AlarmAction::Deactivate => {
                let mut alarms = BTreeSet::clone(&self.current.load());
                if !alarms.remove(&alarm) {
                    return Vec::new();
                }
                applier.delete_row(Table::Alarms, row_key(alarm));
                tracing::info!(alarm = format_alarm(&to_message(&alarm)), "alarm disarmed");
                self.replace(alarms);
            }
        }
        vec![to_message(&alarm)]
    }
}

/// Formats an alarm as etcd does in `Status.errors` and in logs.
pub fn format_alarm(alarm: &AlarmMember) -> String {
    let name = AlarmType::try_from(alarm.alarm).map_or_else(
        |_| alarm.alarm.to_string(),
        |known| known.as_str_name().to_owned(),
    );
    let fields = [
        (alarm.member_id != 0).then(|| format!("memberID:{}", alarm.member_id)),
        (alarm.alarm != 0).then(|| format!("alarm:{name}")),
    ];
    fields.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use metastore_proto::etcdserverpb::{
        CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RequestOp,
        TxnRequest, request_op,
    };
    use metastore_store::{MemoryEngine, StoreOptions};

    use super::*;

    fn request(action: AlarmAction, alarm: AlarmType, member_id: u64) -> AlarmRequest {
        AlarmRequest {
            action: action as i32,
            member_id,
            alarm: alarm as i32,
        }
    }

    #[test]
    fn alarms_survive_a_restart_and_are_disarmed_by_type_and_member() {
        let engine = Arc::new(MemoryEngine::new());
        let (mut applier, reader) =
            metastore_store::open(engine, StoreOptions::default()).expect("opens");
        let alarms = Alarms::default();
        let raise = |alarm, member| request(AlarmAction::Activate, alarm, member);
        assert_eq!(alarms.apply(&mut applier, &raise(AlarmType::None, 1)), []);
        alarms.apply(&mut applier, &raise(AlarmType::Nospace, 1));
        let again = alarms.apply(&mut applier, &raise(AlarmType::Nospace, 1));
        assert_eq!(again.len(), 1, "raising an alarm is idempotent");
        alarms.apply(&mut applier, &raise(AlarmType::Corrupt, 2));
        applier.commit().expect("commits");

        let loaded = Alarms::load(&reader).expect("loads");
        assert_eq!(loaded.list(0), alarms.list(0));
        assert!(loaded.is_nospace() && loaded.is_corrupt());
        let disarm = |alarm, member| request(AlarmAction::Deactivate, alarm, member);
        assert_eq!(
            loaded.apply(&mut applier, &disarm(AlarmType::Nospace, 2)),
            []
        );
        assert_eq!(
            loaded
                .apply(&mut applier, &disarm(AlarmType::Corrupt, 2))
                .len(),
            1
        );
        assert!(!loaded.is_corrupt() && loaded.is_nospace());
        applier.commit().expect("commits");
        assert_eq!(
            Alarms::load(&reader).expect("loads").list(0),
            loaded.list(0)
        );
    }

    #[test]
    fn nospace_rejects_growth_and_corrupt_rejects_all_writes() {
        let put = || Request::Put(PutRequest::default());
        let delete = || Request::DeleteRange(DeleteRangeRequest::default());
        let compact = || Request::Compaction(CompactionRequest::default());
        let grant = || Request::LeaseGrant(LeaseGrantRequest::default());
        let empty_txn = || Request::Txn(TxnRequest::default());
        let put_txn = || {
            let op = request_op::Request::RequestPut(PutRequest::default());
            Request::Txn(TxnRequest {
                failure: vec![RequestOp { request: Some(op) }],
                ..TxnRequest::default()
            })
        };

        let alarms = Alarms::default();
        assert_eq!(alarms.rejection(&put()), None);

        alarms.replace(BTreeSet::from([(AlarmType::Nospace as i32, 1)]));
        for rejected in [put(), grant(), put_txn()] {
            assert_eq!(alarms.rejection(&rejected), Some(EtcdError::NoSpace));
        }
        for allowed in [delete(), compact(), empty_txn()] {
            assert_eq!(alarms.rejection(&allowed), None);
        }

        alarms.replace(BTreeSet::from([
            (AlarmType::Nospace as i32, 1),
            (AlarmType::Corrupt as i32, 2),
        ]));
        for rejected in [put(), grant(), put_txn(), delete(), compact(), empty_txn()] {
            assert_eq!(alarms.rejection(&rejected), Some(EtcdError::Corrupt));
        }
        assert_eq!(
            alarms.rejection(&Request::Alarm(AlarmRequest::default())),
            None
        );
    }

    #[test]
    fn alarms_are_formatted_as_in_etcd() {
        let alarm = AlarmMember {
            member_id: 7,
            alarm: AlarmType::Nospace as i32,
        };
        assert_eq!(format_alarm(&alarm), "memberID:7 alarm:NOSPACE");
        let whole_cluster = AlarmMember {
            member_id: 0,
            alarm: AlarmType::Corrupt as i32,
        };
        assert_eq!(format_alarm(&whole_cluster), "alarm:CORRUPT");
    }
}
