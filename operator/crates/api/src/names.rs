//! Labels, annotations, ports and names of the objects that the operator creates.

/// The field manager of everything that the operator writes.
pub const FIELD_MANAGER: &str = "metastore-operator";

/// Label: name of the cluster an object belongs to.
pub const CLUSTER_LABEL: &str = "metastore.io/cluster";
/// Label: name of the member an object belongs to.
pub const MEMBER_LABEL: &str = "metastore.io/member";
/// Label on the Pods of members, by which the client Service selects them. The operator removes it
/// before it removes a member.
pub const SERVING_LABEL: &str = "metastore.io/serving";
/// Label on backups: the schedule that created them.
pub const SCHEDULE_LABEL: &str = "metastore.io/schedule";
/// Label on Jobs and their Pods: their purpose (such as `backup`, `verify` or `undo`).
pub const PURPOSE_LABEL: &str = "metastore.io/purpose";
/// Value of [`PURPOSE_LABEL`] on the backup that an in-place restore takes first.
pub const SAFETY_BACKUP: &str = "safety-backup";
/// Label that selects all child objects.
pub const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// Value of [`MANAGED_BY_LABEL`].
pub const MANAGED_BY: &str = "metastore-operator";
/// Prometheus label with the name of a cluster. It is not called `cluster`, because Thanos and
/// Mimir use that label for the Kubernetes cluster.
pub const CLUSTER_METRIC_LABEL: &str = "metastore_cluster";

/// Annotation on a cluster: `"true"` pauses it as `spec.paused` does.
pub const PAUSED_ANNOTATION: &str = "metastore.io/paused";
/// Annotation in `spec.pods.annotations` of a cluster: a new value restarts all members.
pub const RESTARTED_ANNOTATION: &str = "metastore.io/restarted-at";
/// Annotation on a PVC: its member has run with peer TLS `Required`. The operator falls back on
/// this annotation if the `<cluster>-identity` ConfigMap is lost.
pub const PEER_TLS_ANNOTATION: &str = "metastore.io/requires-peer-tls";
/// Annotation on a PVC: the cluster's authentication and client TLS settings, as JSON. The operator
/// falls back on this annotation if the `<cluster>-identity` ConfigMap is lost.
pub const ACCESS_ANNOTATION: &str = "metastore.io/access";
/// Annotation on a PVC: the ID of the cluster whose data it holds, in hexadecimal. It is set when
/// the member has first started. The operator never deletes a PVC of another cluster ID when it
/// cleans up after a member.
pub const CLUSTER_ID_ANNOTATION: &str = "metastore.io/cluster-id";
/// Annotation on a PVC: the spec named no storage class, so the PVC uses the default class.
pub const DEFAULT_CLASS_ANNOTATION: &str = "metastore.io/default-storage-class";
/// Annotation on a PVC: the labels and annotations that it got from `spec.storage`, as JSON.
pub const CUSTOM_METADATA_ANNOTATION: &str = "metastore.io/custom-metadata";
/// Annotation on a scheduled backup: the time of the second scheduled run after this backup. If the
/// schedule is deleted and no newer backup exists by then, backups count as overdue.
pub const ABANDONED_AT_ANNOTATION: &str = "metastore.io/abandoned-at";
/// Annotation on a Secret that an administrator created to choose a user's password: the name of
/// the MetaStoreUser. It lets the operator keep updating the keys that it has added to the Secret.
pub const USER_ANNOTATION: &str = "metastore.io/user";
/// Annotation on a Secret: the Secret of cert-manager from which its certificate is copied.
pub const COPIED_FROM_ANNOTATION: &str = "metastore.io/copied-from";
/// Annotation on a user's Secret: a hash of the random password that the operator has put into it.
pub const GENERATED_PASSWORD_ANNOTATION: &str = "metastore.io/generated-password";
/// Annotation on a schedule: a new value starts one backup now.
pub const RUN_NOW_ANNOTATION: &str = "metastore.io/run-now";
/// Annotation on a backup: `"true"` deletes the stored snapshot, and then the backup object. This
/// is the only way in which the operator deletes a snapshot.
pub const EXPIRED_ANNOTATION: &str = "metastore.io/expired";
/// Annotation on a task: the UID that the task had when it started. Restoring a namespace preserves
/// annotations, but neither the status nor the UID, so a different UID reveals a restored copy of a
/// task that has already started.
pub const ORIGINAL_UID_ANNOTATION: &str = "metastore.io/original-uid";
/// Annotation on an uploaded or failed backup: a copy of its status, because restoring a namespace
/// does not restore statuses.
pub const OUTCOME_ANNOTATION: &str = "metastore.io/outcome";
/// Annotation on a member's StatefulSet: hash of the template it was rendered from.
pub const TEMPLATE_HASH_ANNOTATION: &str = "metastore.io/template-hash";
/// Annotation on the StatefulSet of a member that restores a backup: hash of the backup store's
/// spec.
pub const STORE_HASH_ANNOTATION: &str = "metastore.io/store-hash";
/// Prefix of the template hash of a Pod that restores a backup before it starts.
pub const RESTORING_HASH_PREFIX: &str = "restoring-";
/// Annotation on a member's StatefulSet: its member id, hexadecimal, once known.
pub const MEMBER_ID_ANNOTATION: &str = "metastore.io/member-id";
/// Annotation on a member's StatefulSet: `bootstrapping`, `joining`, `running` or `recovering`.
pub const PHASE_ANNOTATION: &str = "metastore.io/phase";
/// Annotation on a member's StatefulSet: `"true"` keeps it at zero replicas until it is replaced.
pub const FENCED_ANNOTATION: &str = "metastore.io/fenced";

/// Port for clients.
pub const CLIENT_PORT: u16 = 2379;
/// Port for peer traffic.
pub const PEER_PORT: u16 = 2380;
/// Port for metrics and health, without TLS: a kubelet has no client certificate.
pub const METRICS_PORT: u16 = 2381;

/// Name of the container with the server.
pub const SERVER_CONTAINER: &str = "metastore";

/// Name of the init container that restores a backup for the first member.
pub const RESTORE_CONTAINER: &str = "restore";

/// Name of the container in backup, test restore and undo Jobs.
pub const AGENT_CONTAINER: &str = "agent";

/// Name of the archiver container, and the `app.kubernetes.io/component` label of its Pod.
pub const HISTORY: &str = "history";

/// The archiver's Deployment and NetworkPolicy.
pub fn history(cluster: &str) -> String {
    format!("{cluster}-{HISTORY}")
}

/// The Job that test-restores the history once a day.
pub fn history_test_restore(cluster: &str) -> String {
    format!("{}-test", history(cluster))
}

/// A Job that checks one of the cluster's backup stores.
pub fn store_check(cluster: &str, suffix: &str) -> String {
    format!("{cluster}-store-{suffix}")
}

/// The headless Service through which members find each other.
pub fn peer_service(cluster: &str) -> String {
    format!("{cluster}-peer")
}

/// The ConfigMap with the operator's durable state for a cluster, such as the cluster ID.
pub fn identity(cluster: &str) -> String {
    format!("{cluster}-identity")
}

/// The ConfigMap with the environment variables that connect `metastorectl` to the cluster.
pub fn client_environment(cluster: &str) -> String {
    format!("{cluster}-metastorectl")
}

/// The Secret with the operator-managed CA for client connections.
pub fn ca_secret(cluster: &str) -> String {
    format!("{cluster}-ca")
}

/// The Secret with the operator-managed peer CA.
pub fn peer_ca_secret(cluster: &str) -> String {
    format!("{cluster}-peer-ca")
}

/// The Secret with the server certificate.
pub fn server_secret(cluster: &str) -> String {
    format!("{cluster}-server-tls")
}

/// The Secret with the peer certificate.
pub fn peer_secret(cluster: &str) -> String {
    format!("{cluster}-peer-tls")
}

/// The Secret with a client certificate, for the operator and for applications.
pub fn client_secret(cluster: &str) -> String {
    format!("{cluster}-client-tls")
}

/// The Secret with the password of `root`, unless `auth.rootSecretRef` is set.
pub fn root_secret(cluster: &str) -> String {
    format!("{cluster}-root")
}

/// The user that the operator and its Jobs authenticate as. It has the `root` role.
pub const OPERATOR_USER: &str = "metastore-operator";

/// The common name of the members' certificates, if the operator signs them.
pub const MEMBER_COMMON_NAME: &str = "metastore";

/// The Secret with the operator's own password, so that changes to `root` cannot lock the operator
/// out. The Secret also holds the last applied root password, under [`ROOT_PASSWORD_KEY`].
pub fn operator_secret(cluster: &str) -> String {
    format!("{cluster}-operator")
}

/// Key of the last applied root password in the [`operator_secret`].
pub const ROOT_PASSWORD_KEY: &str = "rootPassword";

/// The Secret with the endpoint and the credentials of a MetaStoreUser.
pub fn user_secret(user: &str) -> String {
    format!("{user}-user")
}

/// A user's Certificate, and the Secret into which cert-manager writes. The operator copies from it
/// to the [`user_secret`].
pub fn issued_user_secret(user: &str) -> String {
    issued_secret(&user_secret(user))
}

/// The Secret into which cert-manager writes the certificate that the operator copies to `secret`.
pub fn issued_secret(secret: &str) -> String {
    format!("{secret}-issued")
}

/// The PVC of a member.
pub fn claim(member: &str) -> String {
    format!("{member}-data")
}

/// The only Pod of a member.
pub fn pod(member: &str) -> String {
    format!("{member}-0")
}

/// The scheme of a client URL.
pub const fn client_scheme(uses_tls: bool) -> &'static str {
    if uses_tls { "https" } else { "http" }
}

/// The host name of the client Service.
pub fn service_host(cluster: &str, namespace: &str, cluster_domain: &str) -> String {
    match cluster_domain {
        "" => format!("{cluster}.{namespace}.svc"),
        domain => format!("{cluster}.{namespace}.svc.{domain}"),
    }
}

/// The host name of a member. If `cluster_domain` is empty, the name ends in `.svc`, which resolves
/// in any cluster.
pub fn member_host(member: &str, cluster: &str, namespace: &str, cluster_domain: &str) -> String {
    let short = format!("{}.{}.{namespace}.svc", pod(member), peer_service(cluster));
    match cluster_domain {
        "" => short,
        domain => format!("{short}.{domain}"),
    }
}
