//! Checks that the running API server can decode a value. One undecodable value fails every LIST of its resource.
//!
//! The API server's configuration is not in the store, so it is inferred from the values that are stored now.

use std::collections::{BTreeSet, HashMap, HashSet};

use metastore_proto::KeyValue;

use super::Planner;
use super::reason::*;
use crate::kubernetes::{API_SERVER_LEASES, Encoding, NAMESPACES, Object, has_magic};
use crate::selection::prefix_range;

/// The encodings and API versions that a resource's stored objects currently use.
#[derive(Clone, Default)]
struct EncodingsInUse {
    encodings: HashSet<Encoding>,
    /// The encodings of the values that were written after the restore point.
    since_restore_point: HashSet<Encoding>,
    /// The mod revision of the oldest value in each encoding.
    oldest_revisions: HashMap<Encoding, i64>,
    api_versions: HashSet<String>,
    /// Whether the scan has seen all values.
    is_complete: bool,
}

impl EncodingsInUse {
    fn any_encrypted(encodings: &HashSet<Encoding>) -> bool {
        encodings.iter().any(|encoding| matches!(encoding, Encoding::Encrypted(_)))
    }
}

/// Cached observations from which the API server's configuration is inferred.
#[derive(Default)]
pub struct EncodingCache {
    resources: HashMap<String, EncodingsInUse>,
    /// The identities of the running API servers.
    live_api_server_ids: Option<BTreeSet<String>>,
}

impl Planner<'_> {
    /// Returns why the API server may be unable to decode a value.
    pub(super) async fn check_encoding(
        &mut self,
        pair: &KeyValue,
        object: Option<&Object<'_>>,
    ) -> anyhow::Result<Option<Reason>> {
        let Some(name) = self.registry.parse_key(&pair.key) else { return Ok(None) };
        let Some(object) = object else {
            // Another application may have its own keys under the prefix.
            let usage =
                self.scan_encodings(name.resource, |usage| !usage.encodings.is_empty()).await?;
            return Ok(
                (has_magic(&pair.value) || !usage.encodings.is_empty()).then_some(UNDECODABLE)
            );
        };
        let encoding = Encoding::detect(&pair.value);
        // Only alpha and beta versions get removed. Custom resources are checked against their CRD instead, and CRDs
        // themselves are stored as v1beta1.
        let version = &object.api_version;
        let is_prerelease =
            !name.is_extension() && (version.contains("alpha") || version.contains("beta"));
        let has_version =
            |usage: &EncodingsInUse| !is_prerelease || usage.api_versions.contains(version);
        // A KMS v1 value does not identify its encryption key. A key rotation rewrites all values, so the encryption
        // key still works if the cluster holds a value that was written no later than the value being restored.
        let revision_max = if encoding.lacks_key_id() { pair.mod_revision } else { i64::MAX };
        let has_encoding = |usage: &EncodingsInUse| {
            usage.oldest_revisions.get(&encoding).is_some_and(|oldest| *oldest <= revision_max)
        };
        let usage = self
            .scan_encodings(name.resource, |usage| has_encoding(usage) && has_version(usage))
            .await?;
        let (is_used, may_be_other_cluster) =
            (has_encoding(&usage), self.past.may_be_other_cluster);
        let is_encrypted = matches!(encoding, Encoding::Encrypted(_));
        if is_used && has_version(&usage) && !(is_encrypted && may_be_other_cluster) {
            return Ok(None);
        }

        // API servers that have been running since the restore point can still decode the value, unless they reloaded
        // their encryption configuration. Values written since the restore point would reveal such a reload.
        let (past_ids, live_ids) = self.api_server_ids().await?;
        let has_same_api_servers = !may_be_other_cluster
            && if live_ids.is_empty() {
                self.past.has_same_api_servers
            } else {
                live_ids.is_subset(&past_ids)
            };
        let reason = if is_encrypted {
            (!has_same_api_servers || !usage.since_restore_point.is_empty())
                .then_some(UNKNOWN_ENCRYPTION_KEY)
        } else if usage.encodings.iter().any(|other| !matches!(other, Encoding::Encrypted(_))) {
            None
        } else if !usage.encodings.is_empty() {
            (!has_same_api_servers || EncodingsInUse::any_encrypted(&usage.since_restore_point))
                .then_some(NOT_ENCRYPTED)
        } else if has_same_api_servers {
            None
        } else {
            // The resource has no values to compare with. Assume that it is encrypted if it is `secrets`, or if
            // Namespaces are encrypted, which indicates a wildcard rule in the EncryptionConfiguration.
            let namespaces =
                self.scan_encodings(NAMESPACES, |usage| !usage.encodings.is_empty()).await?;
            let may_be_encrypted =
                name.resource == "secrets" && !(past_ids.is_empty() && live_ids.is_empty());
            (may_be_encrypted || EncodingsInUse::any_encrypted(&namespaces.encodings))
                .then_some(NOT_ENCRYPTED)
        };
        let is_unknown_format = !has_version(&usage)
            || !is_used && matches!(encoding, Encoding::Compressed | Encoding::Cbor);
        Ok(reason
            .filter(|_| !self.options.trust_encryption_keys)
            .or((is_unknown_format && !has_same_api_servers && !self.options.with_unchecked)
                .then_some(UNKNOWN_FORMAT)))
    }

    /// Scans the current objects of a resource and collects their encodings, stopping early once `is_done` is true.
    async fn scan_encodings(
        &mut self,
        resource: &str,
        is_done: impl Fn(&EncodingsInUse) -> bool,
    ) -> anyhow::Result<EncodingsInUse> {
        let Self { registry, past, .. } = *self;
        let usage = self.encoding_cache.resources.entry(resource.to_owned()).or_default();
        if !usage.is_complete && !is_done(usage) {
            let collect = |pair: KeyValue| {
                if let Some(object) = registry.object(&pair) {
                    let encoding = Encoding::detect(&pair.value);
                    usage
                        .since_restore_point
                        .extend((pair.mod_revision > past.revision).then(|| encoding.clone()));
                    let oldest = usage.oldest_revisions.entry(encoding.clone()).or_insert(i64::MAX);
                    *oldest = pair.mod_revision.min(*oldest);
                    usage.encodings.insert(encoding);
                    usage.api_versions.insert(object.api_version);
                }
                !is_done(usage)
            };
            self.cluster
                .scan(&prefix_range(&registry.key(resource, "")), 0, false, collect)
                .await?;
            usage.is_complete = !is_done(usage);
        }
        Ok(usage.clone())
    }

    /// Returns the API servers' identities at the restore point and now. An API server gets a new identity on restart.
    async fn api_server_ids(&mut self) -> anyhow::Result<(BTreeSet<String>, BTreeSet<String>)> {
        let registry = self.registry;
        let identity = |pair: &KeyValue| registry.lease_holder(pair);
        if self.encoding_cache.live_api_server_ids.is_none() {
            let mut live_ids = BTreeSet::new();
            let collect = |pair: KeyValue| {
                live_ids.insert(identity(&pair).unwrap_or_default());
                true
            };
            self.cluster
                .scan(&prefix_range(&registry.key("leases", API_SERVER_LEASES)), 0, false, collect)
                .await?;
            self.encoding_cache.live_api_server_ids = Some(live_ids);
        }
        let past_ids = self.past.api_server_leases.values().filter_map(identity).collect();
        Ok((past_ids, self.encoding_cache.live_api_server_ids.clone().unwrap_or_default()))
    }
}
