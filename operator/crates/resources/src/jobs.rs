//! Jobs that create, verify and delete backups.

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{Container, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use metastore_operator_api::{JobPodSettings, RestoreSource, names};

use serde_json::Value;

use crate::context::{Cluster, PlatformSettings};
use crate::parts::{controller_reference, string_map, strings};
use crate::pod::PodAccess;

const JOB_DEADLINE_SECONDS: i64 = 6 * 3600;
const JOB_BACKOFF_LIMIT: i32 = 1;
/// Kubernetes waits 10, 20 and 40 seconds between the attempts. A schedule retries for longer.
const BACKUP_BACKOFF_LIMIT: i32 = 3;

/// TTL of a finished Job and its scratch volume. The operator has recorded the Job's result by
/// then. If a Job fails to delete a backup, the operator creates a new Job once the failed Job's
/// TTL has expired.
const JOB_TTL_SECONDS: i32 = 3600;

/// The owner of a Job. Deleting the owner garbage-collects the Job.
#[derive(Clone, Debug)]
pub struct JobOwner<'a> {
    /// The kind of one of our custom resources.
    pub kind: &'static str,
    /// The owner's name.
    pub name: &'a str,
    /// The owner's UID.
    pub uid: &'a str,
    /// The owner's namespace.
    pub namespace: &'a str,
}

/// Builds Jobs that run `metastore-operator agent`.
#[derive(Clone, Debug)]
pub struct JobBuilder<'a> {
    /// The object that owns the Job.
    pub owner: JobOwner<'a>,
    /// Settings for the Job's Pods.
    pub pods: &'a JobPodSettings,
    /// Images and user IDs.
    pub platform: &'a PlatformSettings,
}

impl JobBuilder<'_> {
    /// Builds the Job that backs up the member at `endpoint`, which should be a follower if
    /// possible. `origin` goes into the manifest.
    pub fn backup(
        &self,
        name: &str,
        target: &RestoreSource,
        cluster: &Cluster<'_>,
        endpoint: &str,
        origin: Value,
    ) -> Job {
        let mut access = PodAccess::for_source(self.pods, self.platform, target);
        access.add_cluster(cluster, endpoint);
        access.settings["origin"] = origin;

        let mut job = self.build(name, "backup", Some(cluster.name), access);
        job.spec.get_or_insert_default().backoff_limit = Some(BACKUP_BACKOFF_LIMIT);
        job
    }

    /// Builds a Job that needs only the backup store. `purpose` is a command of the agent, such as
    /// `verify`.
    pub fn for_artifact(&self, name: &str, purpose: &str, source: &RestoreSource) -> Job {
        self.build(
            name,
            purpose,
            None,
            PodAccess::for_source(self.pods, self.platform, source),
        )
    }

    /// Builds a Job that runs `agent <purpose>`. `cluster` is the cluster that the Job connects to,
    /// if any.
    pub(crate) fn build(
        &self,
        name: &str,
        purpose: &str,
        cluster: Option<&str>,
        mut access: PodAccess,
    ) -> Job {
        let owner = &self.owner;
        let mut labels = string_map([
            ("app.kubernetes.io/name", "metastore"),
            // These Pods are not members, so Services and PodDisruptionBudgets must not select
            // them.
            ("app.kubernetes.io/component", "backup"),
            ("app.kubernetes.io/part-of", "metastore"),
            (names::MANAGED_BY_LABEL, names::MANAGED_BY),
            (names::PURPOSE_LABEL, purpose),
        ]);
        if let Some(cluster) = cluster {
            labels.insert(names::CLUSTER_LABEL.to_owned(), cluster.to_owned());
        }

        let container = Container {
            name: names::AGENT_CONTAINER.into(),
            command: strings(["metastore-operator"]),
            args: strings(["agent", purpose]),
            termination_message_policy: Some("File".into()),
            ..Default::default()
        };
        let pod = PodSpec {
            restart_policy: Some("Never".into()),
            ..Default::default()
        };
        access.add_settings_variable();
        let template =
            access.into_template(self.pods, self.platform, labels.clone(), container, pod);

        Job {
            metadata: ObjectMeta {
                name: Some(name.to_owned()),
                namespace: Some(owner.namespace.to_owned()),
                labels: Some(labels),
                owner_references: Some(vec![controller_reference(
                    owner.kind, owner.name, owner.uid,
                )]),
                ..Default::default()
            },
            spec: Some(JobSpec {
                backoff_limit: Some(JOB_BACKOFF_LIMIT),
                active_deadline_seconds: Some(JOB_DEADLINE_SECONDS),
                ttl_seconds_after_finished: Some(JOB_TTL_SECONDS),
                template,
                ..Default::default()
            }),
            status: None,
        }
    }
}
