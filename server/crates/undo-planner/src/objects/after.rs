//! The objects that the cluster will hold after a set of writes.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;

use super::live::Live;
use crate::kubernetes::{IP_ADDRESSES, Object, OwnerReference, SERVICES};
use crate::model::{Input, Write};

pub struct After<'a> {
    pub input: &'a Input<'a>,
    pub live: &'a Live<'a>,
    /// Each write with the object that it writes.
    writes: BTreeMap<&'a [u8], (&'a Write, Option<Object<'a>>)>,
    /// The keys of the live and the written objects, by name.
    by_name: HashMap<&'a str, Vec<&'a [u8]>>,
    /// The keys of the live and the written objects that hold each of [`Object::allocations`].
    pub holders: HashMap<String, Vec<Bytes>>,
    /// The resources whose allocations are not all known.
    pub unknown_holders: HashSet<&'a str>,
}

impl<'a> After<'a> {
    pub fn new(input: &'a Input<'a>, live: &'a Live<'a>, writes: &'a [Write]) -> Self {
        let registry = input.registry;
        let target =
            |write: &'a Write| write.target.as_ref().and_then(|pair| registry.object(pair));
        let writes: BTreeMap<_, _> = writes
            .iter()
            .map(|write| (&write.key()[..], (write, target(write))))
            .collect();

        let mut by_name: HashMap<&str, Vec<&[u8]>> = HashMap::new();
        let mut holders: HashMap<String, Vec<Bytes>> = HashMap::new();
        let mut unknown_holders = HashSet::new();
        for object in live
            .all()
            .chain(writes.values().filter_map(|(_, object)| object.as_ref()))
        {
            let (name, pair) = (object.name, object.pair);
            by_name.entry(name.name).or_default().push(&pair.key[..]);
            match object.allocations() {
                None => drop(unknown_holders.insert(name.resource)),
                Some(values) => values
                    .into_iter()
                    .for_each(|value| holders.entry(value).or_default().push(pair.key.clone())),
            }
        }

        // The API server allocates a cluster IP before it stores the Service.
        for address in live.list(IP_ADDRESSES, "") {
            let parent = &address.json()["spec"]["parentRef"];
            let [namespace, name] = ["namespace", "name"].map(|field| parent[field].as_str());
            let service = format!(
                "{}/{}",
                namespace.unwrap_or_default(),
                name.unwrap_or_default()
            );
            let holders = holders.entry(address.name.name.to_owned()).or_default();
            holders.push(registry.key(SERVICES, &service));
        }
        Self {
            input,
            live,
            writes,
            by_name,
            holders,
            unknown_holders,
        }
    }

    pub fn writes(&self) -> impl Iterator<Item = &'a Write> {
        self.writes.values().map(|(write, _)| *write)
    }

    pub fn write(&self, key: &[u8]) -> Option<&'a Write> {
        self.writes.get(key).map(|(write, _)| *write)
    }

    pub fn remove(&mut self, write: &Write) {
        self.writes.remove(&write.key()[..]);
    }

    pub fn get(&self, key: &[u8]) -> Option<&Object<'a>> {
        match self.writes.get(key) {
            Some((_, object)) => object.as_ref(),
            None => self.live.get(key),
        }
    }

    /// Returns the objects of a resource whose `namespace/name` starts with `prefix`.
    pub fn list(&self, resource: &str, prefix: &str) -> Vec<&Object<'a>> {
        let mut objects = self.live.list(resource, prefix);
        objects.retain(|object| self.write(&object.pair.key).is_none());

        let prefix = self.input.registry.key(resource, prefix);
        let written = self
            .writes
            .iter()
            .filter(|(key, _)| key.starts_with(&prefix));
        objects.extend(written.filter_map(|(_, (_, object))| object.as_ref()));
        objects
    }

    /// Returns the object that an owner reference of `dependent` names, unless it is terminating.
    pub fn owner(&self, dependent: &Object, owner: &OwnerReference) -> Option<&Object<'a>> {
        let is_owner = |object: &&Object| match object.uid() {
            Some(uid) => uid == owner.uid && !object.is_terminating(),
            // An encrypted object that was created after the restore point has another UID.
            None => {
                object.matches_resource(&owner.kind)
                    && (self.write(&object.pair.key).is_some()
                        || object.pair.create_revision <= self.input.past.revision)
            }
        };
        let is_in_scope = |object: &&Object| {
            object.name.namespace.is_none() || object.name.namespace == dependent.name.namespace
        };

        let keys = self.by_name.get(&owner.name[..])?;
        keys.iter()
            .filter_map(|key| self.get(key))
            .filter(is_in_scope)
            .find(is_owner)
    }
}
