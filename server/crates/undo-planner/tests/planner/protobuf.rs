//! Edits of built-in objects, which are stored as protobuf.

use prost::encoding::{bytes, int64};

use super::*;

fn field(number: u32, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    bytes::encode(number, &value.as_ref().to_vec(), &mut encoded);
    encoded
}

fn integer(number: u32, value: i64) -> Vec<u8> {
    let mut encoded = Vec::new();
    int64::encode(number, &value, &mut encoded);
    encoded
}

fn stored(api_version: &str, kind: &str, fields: &[Vec<u8>]) -> Bytes {
    let type_meta = [field(1, api_version), field(2, kind)].concat();
    [
        b"k8s\0".to_vec(),
        field(1, type_meta),
        field(2, fields.concat()),
    ]
    .concat()
    .into()
}

#[test]
fn a_reverted_job_keeps_its_status_and_unknown_fields() {
    let job = |generation, finalizers: &[&str], parallelism, succeeded| {
        let finalizers: Vec<_> = finalizers.iter().flat_map(|name| field(14, name)).collect();
        let metadata = [field(5, "uid"), integer(7, generation), finalizers].concat();
        let spec = [integer(1, parallelism), field(999, "unknown")].concat();
        stored(
            "batch/v1",
            "Job",
            &[
                field(1, metadata),
                field(2, spec),
                field(3, integer(5, succeeded)),
            ],
        )
    };
    let (old, live) = (job(1, &["old"], 1, 0), job(2, &["a", "b"], 7, 1));
    let plan = World::shop()
        .raw("jobs/shop/once", Some(old), Some(live))
        .plan("--overwrite");
    assert_eq!(
        plan.writes[0].target.as_ref().unwrap().value,
        job(3, &["a", "b"], 1, 1)
    );
}

#[test]
fn a_volume_gets_the_policy_retain_and_nothing_else() {
    let volume = |policy: &str| {
        let spec = [
            field(3, "ReadWriteOnce"),
            field(5, policy),
            field(6, "fast"),
        ]
        .concat();
        stored(
            "v1",
            "PersistentVolume",
            &[field(1, field(5, "uid")), field(2, spec)],
        )
    };
    for policy in ["Delete", "Recycle", "Retain"] {
        let plan = World::shop().raw(PV, Some(volume(policy)), None).plan("");
        assert_eq!(
            plan.writes[0].target.as_ref().unwrap().value,
            volume("Retain")
        );
    }
}

#[test]
fn a_lease_is_renewed_in_its_own_format() {
    let (registry, now) = (
        Registry::new("/registry"),
        "2026-12-20T12:00:00.123456789Z".parse().unwrap(),
    );
    let spec = [field(1, "leader"), integer(2, 15)].concat();
    for value in [
        stored(
            "coordination.k8s.io/v1",
            "Lease",
            &[field(1, field(5, "uid")), field(2, spec)],
        ),
        encode(
            "leases/a/b",
            json!({"spec": {"holderIdentity": "leader", "leaseDurationSeconds": 15}}),
        ),
    ] {
        let old = KeyValue {
            key: registry.leader_lease_key(),
            value,
            ..KeyValue::default()
        };
        let value = registry
            .object(&old)
            .unwrap()
            .with_lease_holder("undo", now)
            .unwrap();
        assert_eq!(value[0], old.value[0]);

        let renewed = KeyValue { value, ..old };
        let time = "2026-12-20T12:00:00.123456Z";
        let spec = json!({"holderIdentity": "undo", "leaseDurationSeconds": 15, "renewTime": time});
        assert_eq!(registry.object(&renewed).unwrap().json()["spec"], spec);
    }
}

#[test]
fn node_ports_are_reserved_before_their_service_is_written() {
    let bitmap = |bits: &[u8]| {
        stored(
            "v1",
            "RangeAllocation",
            &[field(1, ""), field(2, "30000-32767"), field(3, bits)],
        )
    };
    let world = World::shop()
        .deleted(
            "services/specs/shop/front",
            json!({"spec": {"ports": [{"nodePort": 30009}]}}),
        )
        .raw(
            "ranges/servicenodeports",
            Some(bitmap(&[0b10, 0])),
            Some(bitmap(&[0b100])),
        );

    let writes = world.plan("--exact").writes;
    assert!(writes.len() == 2 && writes[0].is_prerequisite, "{writes:?}");
    assert_eq!(
        writes[0].target.as_ref().unwrap().value,
        bitmap(&[0b10, 0b100])
    );
}

#[test]
fn a_cancelled_deletion_leaves_no_trace_in_a_namespace() {
    let namespace = |marks: &[u8], finalizer: &str, phase: &str| {
        let metadata = field(1, [&field(5, "uid"), marks].concat());
        stored(
            "v1",
            "Namespace",
            &[
                metadata,
                field(2, field(1, finalizer)),
                field(3, field(1, phase)),
            ],
        )
    };
    let marks = [field(9, integer(1, 1)), integer(10, 0), field(14, "orphan")].concat();
    let (old, live) = (
        namespace(&[], "kubernetes", "Active"),
        namespace(&marks, "", "Terminating"),
    );
    let plan = World::default()
        .raw(NAMESPACE, Some(old.clone()), Some(live))
        .plan("");
    assert_eq!(plan.writes[0].target.as_ref().unwrap().value, old);
}
