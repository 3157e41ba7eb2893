//! Simulates mixed versions. The older version is the current server, and the simulated newer
//! version adds a field to commands.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use metastore_consensus::state_machine::{CommittedEntry, EntryPayload};
use metastore_proto::internal::Command;
use metastore_proto::internal::command::Request;
use prost::Message;

/// Protobuf field 2047 with the value 1. Commands from the newer version start with this field.
const NEW_FIELD: &[u8] = &[0xf8, 0x7f, 1];

/// Returns a command that only the newer version can apply. It changes nothing.
pub(crate) fn newer_version_command() -> Bytes {
    let command = Command {
        request: Some(Request::LeaseCheckpoint(Default::default())),
        ..Command::default()
    };
    [NEW_FIELD, &command.encode_to_vec()].concat().into()
}

/// The version of one member.
#[derive(Default)]
pub(crate) struct Version {
    pub(crate) is_newer: AtomicBool,
    /// Set when the member exits with an error that requires an upgrade.
    pub(crate) needs_upgrade: AtomicBool,
}

impl Version {
    /// Strips the new field from the entries if this version knows it. Returns whether the member
    /// can apply them all.
    pub(crate) fn strip_new_field(&self, entries: &mut [CommittedEntry]) -> bool {
        for entry in entries {
            if let EntryPayload::Command(command) = &mut entry.payload
                && command.starts_with(NEW_FIELD)
            {
                if !self.is_newer.load(Ordering::Relaxed) {
                    return false;
                }
                *command = command.slice(NEW_FIELD.len()..);
            }
        }
        true
    }
}
