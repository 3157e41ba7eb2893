//! The reasons why a plan skips a key.

#![allow(missing_docs, reason = "each constant's text documents it")]

/// Why keys are skipped. The text is printed after the keys, and must suit one key or many.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reason {
    /// Whether skipping means that the undo restores less than was requested.
    pub is_omission: bool,
    pub text: &'static str,
}

const fn benign(text: &'static str) -> Reason {
    Reason {
        is_omission: false,
        text,
    }
}

pub(crate) const fn omit(text: &'static str) -> Reason {
    Reason {
        is_omission: true,
        text,
    }
}

pub const TRANSIENT: Reason = benign("stale runtime state");
pub const FILTERED_OUT: Reason = benign("excluded by --only, --without or --selector");
pub const LEASE_EXPIRED: Reason = benign("the lease has expired");
pub const WAS_TERMINATING: Reason = benign("already terminating at the restore point");
pub const DIFFERS: Reason = benign("changed since the restore point; use --overwrite to revert");
pub const RECREATED: Reason = benign("already recreated with the same content");
pub const OWNED_BY_POD: Reason = benign("owned by a Pod that is gone");
pub const KEEPS_RETAIN: Reason = benign("an undo never changes the policy Retain; use kubectl");

pub const UNCONFIRMED: Reason =
    omit("the cluster has changed since the plan; repeat the undo to see a new plan");
pub const BARE_POD: Reason = omit("not managed by a controller; use --with=pods to restore");
pub const UNFINISHED_JOB: Reason =
    omit("unfinished at the restore point, so it would run again; use --with=jobs to restore");
pub const REPEATS_RUN: Reason =
    omit("may repeat a run since the restore point; use --with=cronjobs to restore");
pub const OLD_OWNERS: Reason = omit(
    "encrypted, so its finalizers and owners would be reverted, too; use --with-unchecked to include",
);
pub const NO_LABELS: Reason = omit("the labels are encrypted, so --selector cannot be applied");
pub const LEASED: Reason =
    omit("attached to a lease, so possibly a lock; use --with-leases to include");
pub const REPLACED: Reason = omit("another object with the same name exists now");
pub const REWRITTEN: Reason =
    omit("already recreated with other values; use --overwrite to revert");
pub const CHANGED_AGAIN: Reason =
    omit("changed again later; --overwrite discards those changes, too");
pub const WOULD_TERMINATE: Reason = omit(
    "was terminating before the undo, and a revert never marks objects for deletion; use kubectl delete",
);
pub const IRREVERSIBLE: Reason = omit(
    "a field that cannot be changed back has changed, such as a binding, a size or a Pod CIDR; use kubectl",
);
pub const CANNOT_MERGE: Reason = omit(
    "the old fields cannot be combined with the live status, whose format differs or is unknown; `show` prints the manifest for kubectl",
);

pub const NO_OWNER: Reason =
    omit("the owner is gone, so the garbage collector would delete the object");
pub const NO_NAMESPACE: Reason = omit("the namespace is gone; undo namespace/NAME first");
pub const NO_CRD: Reason = omit("the CRD is gone; undo crd/NAME first");
pub const HAS_DEPENDENTS: Reason =
    omit("the garbage collector would also delete dependents that the undo keeps");
pub const MAY_HAVE_DEPENDENTS: Reason = omit(
    "the garbage collector might also delete encrypted dependents that the undo keeps; use --with-unchecked to include",
);
pub const MAYBE_TERMINATING: Reason = omit(
    "encrypted, and probably marked by the deletion of its namespace or CRD; use --overwrite --with-unchecked to revert",
);
pub const NEWER_THAN_DELETION: Reason = omit(
    "created after the restore point, so the running deletion may still take it; use a later restore point",
);
pub const NOT_EMPTY: Reason = omit("not empty: the undo does not delete all of the contents");

pub const RECLAIMED: Reason = omit(
    "a controller has deleted the data, or is deleting it; restore it from a backup of the volume",
);
pub const MAYBE_RECLAIMED: Reason = omit(
    "the history does not show whether a controller has deleted the data; check the disks, and use --with-unchecked",
);
pub const SCALED_DOWN: Reason = omit("the StatefulSet was being scaled down; use an earlier --at");
pub const VOLUME_TAKEN: Reason = omit("the volume belongs to another claim now");
pub const STILL_CLAIMED: Reason = omit("the claim will still exist");
pub const WOULD_SCALE_DOWN: Reason =
    omit("with fewer replicas, the retention policy would delete claims");
pub const ALLOCATED: Reason = omit(
    "another object now has the cluster IP, node port, Pod CIDR, disk or device; `show` prints the manifest for kubectl",
);
pub const NO_BACKEND: Reason = omit(
    "the webhook's Service has no ready endpoint, so it would reject every request; repeat the undo when its Pods are ready",
);

pub const UNKNOWN_ENCRYPTION_KEY: Reason = omit(
    "the API server may lack the encryption key, and would then fail to list the resource; check its --encryption-provider-config, and use --trust-encryption-keys",
);
pub const NOT_ENCRYPTED: Reason = omit(
    "not encrypted, and an API server without the `identity` provider would fail to list the resource; check its --encryption-provider-config, and use --trust-encryption-keys",
);
pub const UNKNOWN_FORMAT: Reason = omit(
    "no current object has this storage format or API version, so the API server may be unable to decode the value; use --with-unchecked to include",
);
pub const UNDECODABLE: Reason = omit("the API server would fail to decode the value");
pub const VERSION_REMOVED: Reason =
    omit("the CRD no longer has this version; `show` prints the manifest for kubectl");
pub const VERSION_IN_USE: Reason =
    omit("objects may be stored in a version that the restored CRD would lack");
pub const VERSION_NOT_STORED: Reason = omit(
    "the CRD's storedVersions no longer list this version; `show` prints the manifest for kubectl",
);
pub const NO_WEBHOOK: Reason = omit("the Service of the conversion webhook is gone");
pub const UNCHECKED: Reason = omit(
    "cannot be checked, because values are encrypted or in CBOR; use point-in-time recovery, or --with-unchecked to include",
);
pub const ENCRYPTED: Reason = omit(
    "the objects that the undo must check are encrypted or unreadable; use point-in-time recovery (`export`)",
);
