//! Reads the planner's input from the cluster.

use std::collections::{BTreeSet, HashSet};

use anyhow::{bail, ensure};
use metastore_proto::KeyValue;
use metastore_revision_model::{KeyRange, prefix_end};
use metastore_undo_planner::kubernetes::{ObjectKey, VolumeHistory};
use metastore_undo_planner::{Input, Options, Past, Plan, State, Write};

use crate::cluster::is_revision_unavailable;
use crate::format::Event;
use crate::past::PastState;
use crate::reader::Reader;
use crate::selection::{Subject, check_prefix, deep_copy, prefix_range};

/// How often a read starts over because a compaction has interrupted it.
const MAX_READS: usize = 5;

/// The cluster at one revision.
pub struct Observation {
    pub cluster_id: u64,
    pub revision: i64,
    state: State,
    live_leases: HashSet<i64>,
}

pub struct Observer<'a> {
    reader: &'a Reader<'a>,
    past: &'a PastState,
    options: &'a Options,
    restore_point: Past,
    volume_history: VolumeHistory,
    /// The selected volumes in the previous observation, if there was one.
    live_volumes: Option<Vec<KeyValue>>,
}

impl<'a> Observer<'a> {
    pub fn new(reader: &'a Reader<'a>, past: &'a PastState, options: &'a Options) -> Self {
        let restore_point = Past {
            revision: past.revision,
            state: past.state.clone(),
            edits: past.edit_fingerprints.clone(),
            is_revert: past.is_revert(),
            has_last_versions: past.cause.is_some() && !options.overwrite && !options.exact,
            may_be_other_cluster: past.may_be_other_cluster,
        };
        let (volume_history, live_volumes) = Default::default();
        Self {
            reader,
            past,
            options,
            restore_point,
            volume_history,
            live_volumes,
        }
    }

    pub fn plan(&self, cluster: &Observation, is_confirmed: &dyn Fn(&Write) -> bool) -> Plan {
        let selection = &self.past.selection;
        let is_named = |name: ObjectKey| match &selection.subject {
            Subject::Objects { resource, .. } => name.matches_resource(resource),
            _ => selection.is_single_key(),
        };
        metastore_undo_planner::plan(&Input {
            registry: &selection.registry,
            options: self.options,
            past: &self.restore_point,
            current: &cluster.state,
            live_leases: &cluster.live_leases,
            volume_history: &self.volume_history,
            is_selected: &|key| selection.contains(key),
            is_named: &is_named,
            is_confirmed,
        })
    }

    /// Returns the resources in the user's flags that match no object.
    pub fn unknown_resources(&self, cluster: &Observation) -> impl Iterator<Item = &String> {
        let Options {
            with,
            without,
            only,
            ..
        } = self.options;
        with.iter().chain(without).chain(only).filter(|word| {
            let pairs = self.past.state.values().chain(cluster.state.values());
            let mut objects = pairs.filter_map(|pair| self.past.selection.registry.object(pair));
            !objects.any(|object| object.matches_resource(word))
        })
    }

    /// Reads the cluster's newest revision.
    pub async fn observe(&mut self) -> anyhow::Result<Observation> {
        for _ in 0..MAX_READS {
            let header = self
                .reader
                .cluster
                .header(&self.past.selection.probe_key())
                .await?;
            if let Some(cluster) = self.observe_at(header.revision).await? {
                self.check_root(&cluster.state)?;
                self.track_volumes(&cluster.state).await?;
                return Ok(Observation {
                    cluster_id: header.cluster_id,
                    ..cluster
                });
            }
        }
        bail!("the cluster is compacted faster than the undo can read it")
    }

    /// Returns `None` if the revision is compacted.
    pub async fn observe_at(&self, revision: i64) -> anyhow::Result<Option<Observation>> {
        let state = match self.read(revision).await {
            Err(error) if is_revision_unavailable(&error) => return Ok(None),
            state => state?,
        };

        let leases: BTreeSet<_> = self.past.state.values().map(|pair| pair.lease).collect();
        let mut live_leases = HashSet::new();
        for lease in leases {
            if lease != 0 && self.reader.cluster.lease_ttl(lease).await?.is_some() {
                live_leases.insert(lease);
            }
        }
        Ok(Some(Observation {
            cluster_id: 0,
            revision,
            state,
            live_leases,
        }))
    }

    /// Reads the selected keys and, if they include Kubernetes objects, the other objects.
    async fn read(&self, revision: i64) -> anyhow::Result<State> {
        let (cluster, registry) = (self.reader.cluster, &self.past.selection.registry);
        let mut state = cluster.state(&self.past.selection, revision).await?;
        let mut namespaces = HashSet::new();
        for pair in self.past.state.values().chain(state.values()) {
            check_prefix(registry, pair)?;
            let name = registry.parse_key(&pair.key);
            namespaces.extend(name.map(|name| name.namespace.map(str::to_owned)));
        }
        if namespaces.is_empty() {
            return Ok(state);
        }

        // Events and Pods are most of a cluster's data.
        let (all, events) = (registry.0.as_bytes(), registry.key("events", ""));
        let after_events = KeyRange::new(prefix_end(&events), prefix_end(all));
        for range in [KeyRange::new(all.to_vec().into(), events), after_events] {
            let collect = |pair: KeyValue| {
                let is_needed = |name: ObjectKey| {
                    name.resource != "pods"
                        || namespaces.contains(&name.namespace.map(str::to_owned))
                };
                if registry.parse_key(&pair.key).is_some_and(is_needed) {
                    let pair = deep_copy(&pair);
                    state.insert(pair.key.clone(), pair);
                }
                true
            };
            cluster.scan(&range, revision, false, collect).await?;
        }
        Ok(state)
    }

    /// Rejects a restore point at which the named Namespace or CRD cannot be restored.
    fn check_root(&self, current: &State) -> anyhow::Result<()> {
        let selection = &self.past.selection;
        let root = selection
            .root()
            .filter(|root| selection.roots.contains(*root));
        let Some(root) = root.filter(|_| !self.options.exact) else {
            return Ok(());
        };
        let [old, live] = [&self.past.state, current].map(|state| {
            state
                .get(root)
                .and_then(|pair| selection.registry.object(pair))
        });

        let what = &selection.text;
        let Some(old) = old else {
            bail!(
                "{what} did not exist at the restore point; choose another restore point with `incidents`, or check --kubernetes-prefix"
            );
        };
        ensure!(
            !old.is_terminating(),
            "{what} was being deleted at the restore point; choose an earlier one"
        );
        ensure!(
            live.is_none_or(|live| !live.is_terminating() || live.uid() == old.uid()),
            "a newer {what} is being deleted; wait until it is gone"
        );
        Ok(())
    }

    /// Brings the history of the selected volumes up to `current`.
    async fn track_volumes(&mut self, current: &State) -> anyhow::Result<()> {
        let (past, history) = (self.past, &mut self.volume_history);
        let registry = &past.selection.registry;
        let (mut resources, mut live) = (BTreeSet::new(), Vec::new());
        for key in past.state.keys() {
            if let Some(name) = registry.parse_key(key).filter(ObjectKey::is_volume) {
                resources.insert(name.resource);
                live.extend(current.get(key).cloned());
            }
        }

        if let Some(previous) = self.live_volumes.replace(live) {
            for pair in previous
                .iter()
                .filter(|pair| !current.contains_key(&pair.key))
            {
                history.observe_disappearance(registry, pair);
            }
        } else if !past.may_be_other_cluster {
            let mut is_complete = true;
            for resource in resources {
                let observe = |events: &[Event]| {
                    for Event {
                        is_deletion,
                        pair,
                        previous,
                    } in events
                    {
                        let pair = previous.as_ref().filter(|_| *is_deletion).unwrap_or(pair);
                        history.observe(registry, pair, *is_deletion);
                    }
                };
                let range = prefix_range(&registry.key(resource, ""));
                is_complete &= self
                    .reader
                    .replay_since(&range, past.revision + 1, observe)
                    .await?;
            }
            history.is_complete = is_complete;
        }
        Ok(())
    }
}
