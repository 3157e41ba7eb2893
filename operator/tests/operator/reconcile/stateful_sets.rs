//! A fake StatefulSet controller, with revisions and partitions.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use super::*;

const REVISION_LABEL: &str = "controller-revision-hash";

impl World {
    /// Creates a Pod for each StatefulSet with a replica, and recreates it when its revision
    /// changes.
    pub(super) fn sync_pods(&mut self) {
        let sets = self.all("statefulsets").map(|(name, _)| name.to_owned());
        let sets: Vec<_> = sets.collect();
        let desired: BTreeMap<_, _> = sets
            .iter()
            .filter_map(|name| Some((names::pod(name), self.sync_revisions(name)?)))
            .collect();

        let outdated = self.all("pods").filter(|(name, pod)| {
            let revision = pod["metadata"]["labels"][REVISION_LABEL].as_str();
            revision.is_none() || desired.get(*name).map(String::as_str) != revision
        });
        for name in outdated
            .map(|(name, _)| name.to_owned())
            .collect::<Vec<_>>()
        {
            self.objects.remove(&format!("pods/{name}"));
            self.running.remove(&name);
        }

        for (name, revision) in desired {
            let mut pod = self.revisions[&revision].clone();
            pod["metadata"]["name"] = json!(name);
            pod["metadata"]["labels"][REVISION_LABEL] = json!(revision);
            pod["spec"]["nodeName"] = json!(format!("node-of-{name}"));
            pod["status"] = json!({});
            self.objects.entry(format!("pods/{name}")).or_insert(pod);
        }
    }

    /// Updates the status of a StatefulSet. Returns the revision of its Pod, if it has a replica.
    fn sync_revisions(&mut self, name: &str) -> Option<String> {
        let set = self.objects.get_mut(&format!("statefulsets/{name}"))?;
        let template = set["spec"]["template"].clone();
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let update = format!("{:x}", hasher.hash_one(template.to_string()));
        self.revisions.insert(update.clone(), template);

        let is_pinned = set["spec"]["updateStrategy"]["rollingUpdate"]["partition"] == 1;
        // Without a Pod, every rollout is complete at once.
        let is_held = is_pinned && set["spec"]["replicas"] != 0;
        let current = set["status"]["currentRevision"].as_str();
        let current = current.filter(|it| is_held && self.revisions.contains_key(*it));
        let current = current.unwrap_or(&update).to_owned();

        set["status"] = json!({
            "replicas": set["spec"]["replicas"],
            "currentRevision": current,
            "updateRevision": update,
        });
        (set["spec"]["replicas"] == 1).then_some(current)
    }
}
