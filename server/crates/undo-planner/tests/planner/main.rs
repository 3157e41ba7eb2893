//! Tests of the planner, without a cluster.

#![allow(missing_docs, clippy::unwrap_used)]

mod properties;
mod protobuf;
mod rules;

use std::collections::HashSet;

use bytes::Bytes;
use clap::Parser;
use metastore_proto::KeyValue;
use metastore_undo_planner::kubernetes::{Registry, VolumeHistory};
use metastore_undo_planner::{Input, Options, Past, Plan, State, Write};
use serde_json::{Value, json};

const RESTORE_POINT: i64 = 10;
const PVC: &str = "persistentvolumeclaims/shop/data";
const PV: &str = "persistentvolumes/disk";
const NAMESPACE: &str = "namespaces/shop";

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    options: Options,
}

fn key(path: &str) -> Bytes {
    format!("/registry/{path}").into()
}

fn path(key: &[u8]) -> &str {
    std::str::from_utf8(key)
        .unwrap()
        .trim_start_matches("/registry/")
}

/// Encodes an object, whose UID defaults to its path. A string stands for a raw value.
fn encode(path: &str, mut object: Value) -> Bytes {
    if let Value::String(raw) = object {
        return raw.into();
    }
    let resource = path.split('/').find(|part| !part.contains('.')).unwrap();
    object["kind"] = json!(resource.trim_end_matches('s'));
    if object["metadata"]["uid"].is_null() {
        object["metadata"]["uid"] = json!(path);
    }
    object.to_string().into()
}

fn decode(pair: &KeyValue) -> Value {
    serde_json::from_slice(&pair.value).unwrap()
}

fn owned_by(path: &str, mut object: Value) -> Value {
    object["metadata"]["ownerReferences"] = json!([{"name": path.rsplit('/').next(), "uid": path}]);
    object
}

fn terminating(mut object: Value) -> Value {
    object["metadata"]["deletionTimestamp"] = json!("2026-12-20T12:03:17Z");
    object
}

/// A restore point at which everything is selected, and the current state.
#[derive(Clone, Debug, Default)]
struct World {
    past: State,
    current: State,
}

impl World {
    fn shop() -> Self {
        Self::default().kept(NAMESPACE, json!({}))
    }

    fn raw(mut self, path: &str, old: Option<Bytes>, live: Option<Bytes>) -> Self {
        let pair = |value, create_revision, mod_revision| KeyValue {
            key: key(path),
            value,
            create_revision,
            mod_revision,
            version: 1,
            lease: 0,
        };
        let created = if old.is_some() { 2 } else { RESTORE_POINT + 1 };
        let modified = if old == live { 2 } else { RESTORE_POINT + 1 };
        self.past
            .extend(old.map(|value| (key(path), pair(value, 2, 2))));
        self.current
            .extend(live.map(|value| (key(path), pair(value, created, modified))));
        self
    }

    fn deleted(self, path: &str, old: Value) -> Self {
        self.raw(path, Some(encode(path, old)), None)
    }

    fn added(self, path: &str, live: Value) -> Self {
        self.raw(path, None, Some(encode(path, live)))
    }

    fn changed(self, path: &str, old: Value, live: Value) -> Self {
        self.raw(path, Some(encode(path, old)), Some(encode(path, live)))
    }

    fn kept(self, path: &str, object: Value) -> Self {
        self.changed(path, object.clone(), object)
    }

    fn plan(&self, flags: &str) -> Plan {
        let mut history = VolumeHistory::default();
        history.is_complete = true;
        self.plan_with(flags, &history, &|_| true)
    }

    fn plan_with(
        &self,
        flags: &str,
        volume_history: &VolumeHistory,
        is_confirmed: &dyn Fn(&Write) -> bool,
    ) -> Plan {
        let flags = Flags::parse_from(["undo"].into_iter().chain(flags.split_whitespace()));
        metastore_undo_planner::plan(&Input {
            registry: &Registry::new("/registry"),
            options: &flags.options,
            past: &Past {
                revision: RESTORE_POINT,
                state: self.past.clone(),
                ..Past::default()
            },
            current: &self.current,
            live_leases: &HashSet::new(),
            volume_history,
            is_selected: &|_| true,
            is_named: &|_| false,
            is_confirmed,
        })
    }
}
