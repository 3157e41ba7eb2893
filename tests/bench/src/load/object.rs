//! Realistic values: Pods with the fields that most Pods have.
//!
//! Unlike random bytes, real objects compress, which matters for disk usage. Names, UIDs, addresses and times vary.
//! Everything else repeats, as in a cluster with a few hundred workloads.

use clap::ValueEnum;
use rand::Rng;
use rand::rngs::StdRng;
use serde_json::{Value, json};

const WORKLOAD_COUNT: u32 = 300;
const NODE_COUNT: u32 = 500;
/// The magic prefix of Kubernetes' protobuf encoding.
const PROTOBUF_MAGIC: &[u8] = b"k8s\0";

/// How an object is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ObjectEncoding {
    /// JSON, which API servers use for custom resources.
    Json,
    /// An approximation of the protobuf encoding of built-in kinds.
    Protobuf,
}

/// Generates an encoded Pod.
pub fn pod(encoding: ObjectEncoding, random: &mut StdRng) -> Vec<u8> {
    let pod = random_pod(random);
    match encoding {
        ObjectEncoding::Json => pod.to_string().into_bytes(),
        ObjectEncoding::Protobuf => {
            let mut encoded = PROTOBUF_MAGIC.to_vec();
            encode_value(1, &pod, &mut encoded);
            encoded
        }
    }
}

fn random_pod(random: &mut StdRng) -> Value {
    let workload = random.random_range(0..WORKLOAD_COUNT);
    let node = random.random_range(0..NODE_COUNT);
    let name = format!("service-{workload}");
    let namespace = format!("team-{}", workload % 40);
    let template_hash = format!("{:010x}", u64::from(workload) * 0x9e37_79b9 % 0xff_ffff_ffff);
    let mut uid = || {
        let (high, low): (u64, u64) = (random.random(), random.random());
        format!(
            "{:08x}-{:04x}-4{:03x}-a{:03x}-{:012x}",
            high >> 32,
            high & 0xffff,
            low >> 52,
            low >> 40 & 0xfff,
            low & 0xffff_ffff_ffff
        )
    };
    let (pod_uid, owner_uid, container_id) = (uid(), uid(), uid().replace('-', ""));
    let second = random.random_range(0..86_400);
    let time = |delay: u32| {
        let second = (second + delay) % 86_400;
        let (hour, minute) = (second / 3600, second / 60 % 60);
        format!("2026-11-{:02}T{hour:02}:{minute:02}:{:02}Z", second % 28 + 1, second % 60)
    };
    let suffix: u32 = random.random_range(0..0xf_ffff);
    let address = format!("10.{}.{}.{}", node / 256, node % 256, random.random_range(2..255));
    let labels = json!({"app.kubernetes.io/name": name, "app.kubernetes.io/part-of": "shop", "pod-template-hash": template_hash});
    let managed_fields = |manager: &str, fields: &str, delay: u32| {
        json!({"manager": manager, "operation": "Update", "apiVersion": "v1", "time": time(delay),
               "fieldsType": "FieldsV1", "fieldsV1": fields})
    };
    let condition =
        |kind: &str| json!({"type": kind, "status": "True", "lastTransitionTime": time(4)});
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": format!("{name}-{template_hash}-{suffix:05x}"),
            "generateName": format!("{name}-{template_hash}-"),
            "namespace": namespace,
            "uid": pod_uid,
            "creationTimestamp": time(0),
            "labels": labels,
            "annotations": {"prometheus.io/scrape": "true", "prometheus.io/port": "8080"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("{name}-{template_hash}"),
                                 "uid": owner_uid, "controller": true, "blockOwnerDeletion": true}],
            "managedFields": [
                managed_fields("kube-controller-manager", MANAGED_BY_CONTROLLER, 0),
                managed_fields("kubelet", MANAGED_BY_KUBELET, 4),
            ],
        },
        "spec": {
            "nodeName": format!("node-{node}.example.internal"),
            "serviceAccountName": name,
            "restartPolicy": "Always",
            "dnsPolicy": "ClusterFirst",
            "schedulerName": "default-scheduler",
            "terminationGracePeriodSeconds": 30,
            "containers": [{
                "name": "main",
                "image": format!("registry.example.com/shop/{name}:1.{}.0", workload % 17),
                "args": ["--listen=:8080", format!("--database=postgres://{name}@db.{namespace}.svc:5432/{name}")],
                "env": [{"name": "LOG_LEVEL", "value": "info"},
                        {"name": "NODE_NAME", "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "spec.nodeName"}}}],
                "ports": [{"name": "http", "containerPort": 8080, "protocol": "TCP"}],
                "resources": {"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"memory": "512Mi"}},
                "volumeMounts": [{"name": "token", "readOnly": true, "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"}],
                "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080, "scheme": "HTTP"}, "periodSeconds": 10},
            }],
            "tolerations": [
                {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300},
                {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300},
            ],
        },
        "status": {
            "phase": "Running",
            "hostIP": format!("192.168.{}.{}", node / 256, node % 256),
            "podIP": address,
            "startTime": time(1),
            "qosClass": "Burstable",
            "conditions": [condition("Initialized"), condition("Ready"), condition("ContainersReady"), condition("PodScheduled")],
            "containerStatuses": [{
                "name": "main", "ready": true, "started": true, "restartCount": 0,
                "containerID": format!("containerd://{container_id}{container_id}"),
                "state": {"running": {"startedAt": time(3)}},
            }],
        },
    })
}

/// `managedFields`, which make up a third of a typical Pod.
const MANAGED_BY_CONTROLLER: &str = r#"{"f:metadata":{"f:generateName":{},"f:labels":{".":{},"f:app.kubernetes.io/name":{},"f:pod-template-hash":{}},"f:ownerReferences":{".":{}}},"f:spec":{"f:containers":{"k:{\"name\":\"main\"}":{".":{},"f:args":{},"f:env":{".":{}},"f:image":{},"f:name":{},"f:ports":{".":{}},"f:readinessProbe":{},"f:resources":{}}},"f:dnsPolicy":{},"f:restartPolicy":{},"f:schedulerName":{},"f:serviceAccountName":{}}}"#;
const MANAGED_BY_KUBELET: &str = r#"{"f:status":{"f:conditions":{"k:{\"type\":\"Ready\"}":{".":{},"f:lastTransitionTime":{},"f:status":{},"f:type":{}}},"f:containerStatuses":{},"f:hostIP":{},"f:phase":{},"f:podIP":{},"f:startTime":{}}}"#;

/// Encodes JSON as protobuf. An object becomes a message with sequentially numbered fields.
fn encode_value(field: u32, value: &Value, encoded: &mut Vec<u8>) {
    let mut write_bytes = |content: &[u8]| {
        prost::encoding::encode_varint(u64::from(field << 3 | 2), encoded);
        prost::encoding::encode_varint(content.len() as u64, encoded);
        encoded.extend_from_slice(content);
    };
    match value {
        Value::Null => {}
        Value::String(text) => write_bytes(text.as_bytes()),
        Value::Array(items) => items.iter().for_each(|item| encode_value(field, item, encoded)),
        Value::Object(fields) => {
            let mut message = Vec::new();
            for (number, value) in (1..).zip(fields.values()) {
                encode_value(number, value, &mut message);
            }
            write_bytes(&message);
        }
        Value::Bool(_) | Value::Number(_) => {
            prost::encoding::encode_varint(u64::from(field << 3), encoded);
            let number = value.as_u64().unwrap_or(u64::from(value == &Value::Bool(true)));
            prost::encoding::encode_varint(number, encoded);
        }
    }
}
