//! Parses and serializes the identity ConfigMap (`<cluster>-identity`). It holds the state that
//! must survive an operator restart, such as the cluster ID and the member replacement in progress.

use std::collections::BTreeMap;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use metastore_operator_core::PersistedState;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The key of the record of users, which is also written on its own.
pub(crate) const MANAGED_USERS_KEY: &str = "managedUsers";

/// Parses the state from its ConfigMap. A missing or empty key takes its default.
///
/// # Errors
/// Fails if a value is malformed. Ignoring it could run a task twice, or abandon a restore halfway.
pub fn read(map: &ConfigMap) -> anyhow::Result<PersistedState> {
    let text = |key: &str| value(map, key).map(ToOwned::to_owned);
    Ok(PersistedState {
        seed: text("seed").unwrap_or_default(),
        token: text("token").unwrap_or_default(),
        cluster_id: parse(map, "clusterID", |id| Ok(u64::from_str_radix(id, 16)?))?,
        pending_member: text("pendingMember"),
        member_to_replace: text("memberToReplace"),
        is_relocating: json(map, "relocating")?,
        relocation_abandoned_at: json(map, "relocationAbandonedAt")?,
        replacements: parse(map, "replacements", |text| {
            text.lines().map(parse_replacement).collect()
        })?
        .unwrap_or_default(),
        survivor: text("survivor"),
        reclaim_started_at: parse(map, "reclaimStartedAt", |time| {
            Ok(time.parse::<Timestamp>()?)
        })?,

        compacted_revision: json(map, "compactedRevision")?,
        live_data_percent: json(map, "liveDataPercent")?,
        planned_compaction: json(map, "plannedCompaction")?,
        started_tasks: json(map, "startedTasks")?,
        succeeded_tasks: json(map, "succeededTasks")?,
        rebalance_attempts: json(map, "rebalanceAttempts")?,
        restored_from: map
            .data
            .as_ref()
            .and_then(|data| data.get("restoredFrom"))
            .cloned(),
        lineage: json(map, "lineage")?,
        good_spec_uid: text("goodSpecUID").unwrap_or_default(),
        mirror_uid: text("mirrorUID").unwrap_or_default(),
        access: json(map, "access")?,
        good_spec: text("goodSpec"),
        good_template: text("goodTemplate"),
        bad_template: json(map, "badTemplate")?,
        restore: json(map, "restore")?,
        // Treat a malformed record as empty, so that no user is deleted. Returning an error would
        // stop the operator from repairing the cluster.
        managed_users: json(map, MANAGED_USERS_KEY).unwrap_or_else(|error| {
            tracing::warn!(
                error = format!("{error:#}"),
                "the record of managed users in the identity ConfigMap is malformed; ignoring it"
            );
            Default::default()
        }),
    })
}

fn value<'a>(map: &'a ConfigMap, key: &str) -> Option<&'a str> {
    map.data
        .as_ref()?
        .get(key)
        .map(String::as_str)
        .filter(|text| !text.is_empty())
}

fn parse<T>(
    map: &ConfigMap,
    key: &str,
    parser: impl FnOnce(&str) -> anyhow::Result<T>,
) -> anyhow::Result<Option<T>> {
    value(map, key).map(parser).transpose().with_context(|| {
        format!(
            "malformed value of `{key}` in the ConfigMap {}",
            map.name_any()
        )
    })
}

fn json<T: Default + DeserializeOwned>(map: &ConfigMap, key: &str) -> anyhow::Result<T> {
    Ok(parse(map, key, |text| Ok(serde_json::from_str::<T>(text)?))?.unwrap_or_default())
}

fn parse_replacement(line: &str) -> anyhow::Result<(String, Timestamp)> {
    let (name, time) = line
        .split_once(' ')
        .context("expected a member name and a time")?;
    Ok((name.to_owned(), time.parse()?))
}

fn json_unless_default<T: Default + PartialEq + Serialize>(value: &T) -> Option<String> {
    if *value == T::default() {
        return None;
    }
    serde_json::to_string(value).ok()
}

/// Serializes the state as ConfigMap data.
pub fn data(persisted: &PersistedState) -> BTreeMap<String, String> {
    let PersistedState {
        seed,
        token,
        cluster_id,
        pending_member,
        member_to_replace,
        is_relocating,
        relocation_abandoned_at,
        replacements,
        survivor,
        reclaim_started_at,
        compacted_revision,
        live_data_percent,
        planned_compaction,
        started_tasks,
        succeeded_tasks,
        rebalance_attempts,
        restored_from,
        lineage,
        good_spec_uid,
        mirror_uid,
        access,
        good_spec,
        good_template,
        bad_template,
        restore,
        managed_users,
    } = persisted;

    let mut data = BTreeMap::from([
        ("seed".to_owned(), seed.clone()),
        ("token".to_owned(), token.clone()),
    ]);
    let optional = [
        ("clusterID", cluster_id.map(|id| format!("{id:x}"))),
        ("pendingMember", pending_member.clone()),
        ("memberToReplace", member_to_replace.clone()),
        ("relocating", json_unless_default(is_relocating)),
        (
            "relocationAbandonedAt",
            json_unless_default(relocation_abandoned_at),
        ),
        ("survivor", survivor.clone()),
        (
            "reclaimStartedAt",
            reclaim_started_at.map(|time| time.to_string()),
        ),
        ("compactedRevision", json_unless_default(compacted_revision)),
        ("liveDataPercent", json_unless_default(live_data_percent)),
        ("plannedCompaction", json_unless_default(planned_compaction)),
        ("startedTasks", json_unless_default(started_tasks)),
        ("succeededTasks", json_unless_default(succeeded_tasks)),
        ("rebalanceAttempts", json_unless_default(rebalance_attempts)),
        ("restoredFrom", restored_from.clone()),
        ("lineage", json_unless_default(lineage)),
        (
            "goodSpecUID",
            Some(good_spec_uid.clone()).filter(|uid| !uid.is_empty()),
        ),
        (
            "mirrorUID",
            Some(mirror_uid.clone()).filter(|uid| !uid.is_empty()),
        ),
        ("access", json_unless_default(access)),
        ("goodSpec", good_spec.clone()),
        ("goodTemplate", good_template.clone()),
        ("badTemplate", json_unless_default(bad_template)),
        ("restore", json_unless_default(restore)),
        (MANAGED_USERS_KEY, json_unless_default(managed_users)),
    ];
    for (key, value) in optional {
        if let Some(value) = value {
            data.insert(key.to_owned(), value);
        }
    }

    if !replacements.is_empty() {
        let lines: Vec<_> = replacements
            .iter()
            .map(|(name, time)| format!("{name} {time}"))
            .collect();
        data.insert("replacements".to_owned(), lines.join("\n"));
    }
    data
}
