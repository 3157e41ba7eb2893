//! Checks that the API server can decode a value. One undecodable value fails every list of its
//! resource. The API server's configuration is not in the store, so the only proof is a current
//! value with the same encoding.

use std::collections::{HashMap, HashSet};

use crate::kubernetes::{Encoding, Object};
use crate::model::Input;
use crate::reason::{NOT_ENCRYPTED, Reason, UNKNOWN_ENCRYPTION_KEY, UNKNOWN_FORMAT};

#[derive(Default)]
pub struct EncodingsInUse<'a> {
    /// For each resource, the mod revision of the oldest value in each encoding.
    by_resource: HashMap<&'a str, HashMap<Encoding, i64>>,
    api_versions: HashSet<(&'a str, String)>,
    encrypts_more_than_secrets: bool,
}

impl<'a> EncodingsInUse<'a> {
    pub fn add(&mut self, object: &Object<'a>) {
        let (resource, encoding) = (object.name.resource, Encoding::detect(&object.pair.value));
        self.encrypts_more_than_secrets |= encoding.is_encrypted() && resource != "secrets";
        self.api_versions
            .insert((resource, object.api_version.clone()));

        let encodings = self.by_resource.entry(resource).or_default();
        let oldest = encodings.entry(encoding).or_insert(i64::MAX);
        *oldest = object.pair.mod_revision.min(*oldest);
    }

    pub fn resources(&self) -> impl Iterator<Item = &'a str> {
        self.by_resource.keys().copied()
    }

    /// Whether the cluster holds no object of this object's resource.
    pub fn is_unused(&self, object: &Object) -> bool {
        !self.by_resource.contains_key(object.name.resource)
    }

    pub fn check(&self, input: &Input, object: &Object) -> Result<(), Reason> {
        let (resource, encoding) = (object.name.resource, Encoding::detect(&object.pair.value));
        let in_use = self.by_resource.get(resource);

        let (is_accepted, reason) = if encoding.is_encrypted() {
            // KMS v1 stores no key ID. A rotation rewrites all values, so the key still works if
            // the cluster holds a value that is at least as old.
            let newest = if encoding.lacks_key_id() {
                object.pair.mod_revision
            } else {
                i64::MAX
            };
            let oldest = in_use.and_then(|encodings| encodings.get(&encoding));
            // Two clusters can give different keys the same name.
            let is_proven =
                oldest.is_some_and(|oldest| *oldest <= newest) && !input.past.may_be_other_cluster;
            (is_proven, UNKNOWN_ENCRYPTION_KEY)
        } else if let Some(encodings) = in_use {
            (!encodings.keys().all(Encoding::is_encrypted), NOT_ENCRYPTED)
        } else {
            // The plan warns about the resources that pass here.
            (
                resource != "secrets" && !self.encrypts_more_than_secrets,
                NOT_ENCRYPTED,
            )
        };
        if !is_accepted && !input.options.trust_encryption_keys {
            return Err(reason);
        }

        // Only alpha and beta versions get removed. Custom resources are checked against their
        // CRD instead, and CRDs themselves are stored as v1beta1.
        let version = &object.api_version;
        let may_be_removed = !object.name.is_extension()
            && (version.contains("alpha") || version.contains("beta"))
            && !self
                .api_versions
                .iter()
                .any(|used| used.0 == resource && used.1 == *version);
        let is_new_format = matches!(encoding, Encoding::Compressed | Encoding::Cbor)
            && !self
                .by_resource
                .values()
                .any(|encodings| encodings.contains_key(&encoding));
        if (may_be_removed || is_new_format) && !input.options.with_unchecked {
            return Err(UNKNOWN_FORMAT);
        }
        Ok(())
    }
}
