//! The reasons why a plan skips a key.

/// Why keys are skipped. The text is printed after the list of keys, which it refers to as "they".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reason {
    /// Whether skipping means that the undo restores less than was requested.
    pub is_omission: bool,
    pub text: &'static str,
}

const fn leave(text: &'static str) -> Reason {
    Reason { is_omission: false, text }
}

pub const fn omit(text: &'static str) -> Reason {
    Reason { is_omission: true, text }
}

pub const TRANSIENT: Reason = leave("they only describe running workloads, and are stale");
pub const FILTERED_OUT: Reason = leave("--only, --without or --selector excludes them");
pub const LEASE_EXPIRED: Reason = leave("their leases have expired");
pub const WAS_TERMINATING: Reason = leave("they were being deleted at the restore point");
pub const DIFFERS: Reason = leave("they have changed since; --overwrite reverts them");
pub const RECREATED: Reason = leave("they were recreated with the same content");
pub const OWNED_BY_POD: Reason = leave("they belong to Pods that are gone");

pub const BARE_POD: Reason = omit("no controller recreates them; --with=pods restores them");
pub const NO_LABELS: Reason = omit("their labels are encrypted, so --selector cannot be applied");
pub const LEASED: Reason = omit("they have leases and may be locks; --with-leases includes them");
pub const REPLACED: Reason = omit("other objects with the same names exist now");
pub const REWRITTEN: Reason =
    omit("they were recreated with other values; --overwrite reverts them");
pub const CHANGED_AGAIN: Reason =
    omit("they have changed again since; --overwrite discards those changes, too");
pub const WOULD_TERMINATE: Reason = omit(
    "they were being deleted, and an undo never marks objects for deletion; use kubectl delete",
);

pub const NO_OWNER: Reason =
    omit("their owners are gone, so the garbage collector would delete them");
pub const NO_NAMESPACE: Reason = omit("their namespaces are gone; undo namespace/NAME first");
pub const NO_CRD: Reason = omit("their CRDs are gone; undo crd/NAME first");
pub const HAS_DEPENDENTS: Reason =
    omit("they own objects that stay, which the garbage collector would delete");
pub const MAY_HAVE_DEPENDENTS: Reason = omit(
    "they may own encrypted objects that stay, which the garbage collector would delete; --with-unchecked includes them",
);
pub const NOT_EMPTY: Reason = omit("they contain objects that the undo does not delete");

pub const NO_CLAIM: Reason =
    omit("their claims will not exist, and a volume is restored only with its claim");
pub const RECLAIMED: Reason =
    omit("a controller has deleted their data; restore it from a backup of the volume");
pub const MAYBE_RECLAIMED: Reason = omit(
    "the history does not show whether a controller has deleted their data; check the disks, and use --with-unchecked",
);
pub const SCALED_DOWN: Reason =
    omit("their StatefulSets were being scaled down; restore them with an earlier --at");
pub const DISK_IN_USE: Reason = omit("other volumes now use their disks");
pub const VOLUME_TAKEN: Reason = omit("their volumes belong to other claims now");
pub const WOULD_RECLAIM: Reason = omit("a controller would delete the data of their volumes");
pub const STILL_CLAIMED: Reason = omit("their claims will still exist");
pub const STORAGE_CHANGE: Reason = omit(
    "restoring them would rebind or resize them, or set their reclaim policy to Delete; use kubectl",
);
pub const WOULD_SCALE_DOWN: Reason =
    omit("with fewer replicas, their retention policy would delete claims");
pub const ADDRESS_TAKEN: Reason =
    omit("other Services now use their cluster IPs or node ports; `show` prints them for kubectl");

pub const UNKNOWN_KEY: Reason = omit(
    "the API server may lack their encryption key, and would then fail to list their resource; check its --encryption-provider-config, and use --trust-encryption-keys",
);
pub const NOT_ENCRYPTED: Reason = omit(
    "they are not encrypted, and an API server without the `identity` provider would fail to list their resource; check its --encryption-provider-config, and use --trust-encryption-keys",
);
pub const UNKNOWN_FORMAT: Reason = omit(
    "no current object has their storage format or API version, so the API server may be unable to decode them; --with-unchecked includes them",
);
pub const UNDECODABLE: Reason = omit("the API server would fail to decode them");
pub const VERSION_REMOVED: Reason =
    omit("their CRDs no longer have their version; `show` prints them for kubectl");
pub const VERSION_IN_USE: Reason =
    omit("objects may be stored in a version that the old CRDs lack");
pub const NO_WEBHOOK: Reason = omit("they need a conversion webhook whose Service is gone");
pub const UNCHECKED: Reason = omit(
    "they cannot be checked, because values are encrypted or in CBOR; --with-unchecked includes them",
);
pub const UNCHECKED_STORAGE: Reason =
    omit("they cannot be checked, because volumes or claims are encrypted");
