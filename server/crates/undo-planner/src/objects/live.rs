//! The objects that the cluster holds now.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

use bytes::Bytes;

use super::encoding::EncodingsInUse;
use crate::kubernetes::{Object, Registry};
use crate::model::Input;

pub struct Live<'a> {
    registry: &'a Registry,
    /// Includes the values that cannot be decoded, as unreadable objects.
    objects: BTreeMap<&'a [u8], Object<'a>>,
    pub encodings: EncodingsInUse<'a>,
    /// The keys of the dependents of each UID.
    dependents: HashMap<String, Vec<&'a [u8]>>,
    /// The keys of the volumes that refer to each claim's key.
    volumes: HashMap<Bytes, Vec<&'a [u8]>>,
    /// The keys of the objects whose owners are unknown.
    unreadable: Vec<&'a [u8]>,
    /// Whether the claim and the policy of some volume are unknown, or cannot be edited.
    pub has_unreadable_volume: bool,
}

impl<'a> Live<'a> {
    pub fn new(input: &Input<'a>) -> Self {
        let registry = input.registry;
        let (objects, encodings, dependents, volumes, unreadable) = Default::default();
        let has_unreadable_volume = false;
        let mut live = Self {
            registry,
            objects,
            encodings,
            dependents,
            volumes,
            unreadable,
            has_unreadable_volume,
        };

        for pair in input.current.values() {
            let (key, object) = (&pair.key[..], registry.object(pair));
            object.iter().for_each(|object| live.encodings.add(object));
            let Some(object) = object.or_else(|| registry.unreadable(pair)) else {
                continue;
            };

            for owner in object.owners() {
                live.dependents
                    .entry(owner.uid.clone())
                    .or_default()
                    .push(key);
            }
            if let Some((claim, _)) = registry.volume(&object).and_then(|volume| volume.claim) {
                live.volumes.entry(claim).or_default().push(key);
            }
            live.unreadable
                .extend((!object.is_readable()).then_some(key));
            live.has_unreadable_volume |= object.name.is_volume()
                && registry.volume(&object).is_none_or(|volume| {
                    volume.deletes_data() && object.with_retain_policy().is_none()
                });
            live.objects.insert(key, object);
        }
        live
    }

    pub fn get(&self, key: &[u8]) -> Option<&Object<'a>> {
        self.objects.get(key)
    }

    pub fn all(&self) -> impl Iterator<Item = &Object<'a>> {
        self.objects.values()
    }

    /// Returns the objects of a resource whose `namespace/name` starts with `prefix`.
    pub fn list(&self, resource: &str, prefix: &str) -> Vec<&Object<'a>> {
        let prefix = self.registry.key(resource, prefix);
        let range = self
            .objects
            .range::<[u8], _>((Bound::Included(&prefix[..]), Bound::Unbounded));
        range
            .take_while(|(key, _)| key.starts_with(&prefix))
            .map(|(_, object)| object)
            .collect()
    }

    pub fn dependents(&self, uid: &str) -> Vec<&Object<'a>> {
        self.look_up(self.dependents.get(uid))
    }

    pub fn volumes_of(&self, claim_key: &[u8]) -> Vec<&Object<'a>> {
        self.look_up(self.volumes.get(claim_key))
    }

    pub fn unreadable(&self) -> Vec<&Object<'a>> {
        self.look_up(Some(&self.unreadable))
    }

    fn look_up(&self, keys: Option<&Vec<&[u8]>>) -> Vec<&Object<'a>> {
        keys.into_iter()
            .flatten()
            .filter_map(|key| self.get(key))
            .collect()
    }
}
