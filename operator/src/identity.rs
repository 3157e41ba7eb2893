//! Parses and serializes the identity ConfigMap (`<cluster>-identity`). The operator stores in it the state that must
//! survive an operator restart, such as the cluster ID and the member replacement in progress.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use metastore_operator_core::Identity;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Parses the identity from its ConfigMap.
pub fn read(map: &ConfigMap) -> Identity {
    let empty = BTreeMap::new();
    let data = map.data.as_ref().unwrap_or(&empty);
    let text = |key: &str| data.get(key).filter(|text| !text.is_empty()).cloned();
    Identity {
        seed: text("seed").unwrap_or_default(),
        token: text("token").unwrap_or_default(),
        cluster_id: text("clusterID").and_then(|id| u64::from_str_radix(&id, 16).ok()),
        pending: text("pending"),
        replacing: text("replacing"),
        is_relocating: parse(data, "relocating").unwrap_or(false),
        relocation_abandoned: parse(data, "relocationAbandoned"),
        replacements: text("replacements")
            .unwrap_or_default()
            .lines()
            .filter_map(|line| {
                let (name, time) = line.split_once(' ')?;
                Some((name.to_owned(), time.parse().ok()?))
            })
            .collect(),
        recovering: text("recovering"),
        reclaim_started: text("reclaimStarted").and_then(|time| time.parse().ok()),
        peak_usage_percent: parse(data, "fullPercent").unwrap_or(0),
        compacted_revision: parse(data, "compactedRevision").unwrap_or(0),
        live_data_percent: parse(data, "compactedPercent").unwrap_or(0),
        planned_compaction: parse(data, "plannedCompaction"),
        started_tasks: parse(data, "startedTasks").unwrap_or_default(),
        failed_tasks: parse(data, "failedTasks").unwrap_or_default(),
        rebalances: parse(data, "rebalances"),
        restored: data.get("restored").cloned(),
        good_spec: text("goodSpec"),
        good_template: text("goodTemplate"),
        bad_template: parse(data, "badTemplate"),
        restore: parse(data, "restore"),
    }
}

fn parse<T: DeserializeOwned>(data: &BTreeMap<String, String>, key: &str) -> Option<T> {
    serde_json::from_str(data.get(key)?).ok()
}

fn json_unless_default<T: Default + PartialEq + Serialize>(value: &T) -> Option<String> {
    serde_json::to_string(value).ok().filter(|_| *value != T::default())
}

/// Serializes the identity as ConfigMap data.
pub fn data(identity: &Identity) -> BTreeMap<String, String> {
    let Identity {
        seed,
        token,
        cluster_id,
        pending,
        replacing,
        is_relocating,
        relocation_abandoned,
        replacements,
        recovering,
        reclaim_started,
        peak_usage_percent,
        compacted_revision,
        live_data_percent,
        planned_compaction,
        started_tasks,
        failed_tasks,
        rebalances,
        restored,
        good_spec,
        good_template,
        bad_template,
        restore,
    } = identity;
    let mut data =
        BTreeMap::from([("seed".to_owned(), seed.clone()), ("token".to_owned(), token.clone())]);
    let optional = [
        ("clusterID", cluster_id.map(|id| format!("{id:x}"))),
        ("pending", pending.clone()),
        ("replacing", replacing.clone()),
        ("relocating", json_unless_default(is_relocating)),
        ("relocationAbandoned", json_unless_default(relocation_abandoned)),
        ("recovering", recovering.clone()),
        ("reclaimStarted", reclaim_started.map(|time| time.to_string())),
        ("fullPercent", json_unless_default(peak_usage_percent)),
        ("compactedRevision", json_unless_default(compacted_revision)),
        ("compactedPercent", json_unless_default(live_data_percent)),
        ("plannedCompaction", json_unless_default(planned_compaction)),
        ("startedTasks", json_unless_default(started_tasks)),
        ("failedTasks", json_unless_default(failed_tasks)),
        ("rebalances", json_unless_default(rebalances)),
        ("restored", restored.clone()),
        ("goodSpec", good_spec.clone()),
        ("goodTemplate", good_template.clone()),
        ("badTemplate", json_unless_default(bad_template)),
        ("restore", json_unless_default(restore)),
    ];
    for (key, value) in optional {
        if let Some(value) = value {
            data.insert(key.to_owned(), value);
        }
    }
    if !replacements.is_empty() {
        let lines: Vec<_> =
            replacements.iter().map(|(name, time)| format!("{name} {time}")).collect();
        data.insert("replacements".to_owned(), lines.join("\n"));
    }
    data
}
