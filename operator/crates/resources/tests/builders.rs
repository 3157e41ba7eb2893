//! Tests the Kubernetes objects that the operator renders, partly against JSON snapshots in
//! `tests/snapshots`.
//!
//! `INSTA_UPDATE=always cargo test -p metastore-operator-resources` updates the snapshots.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::fmt::Write as _;
use std::sync::LazyLock;

use k8s_openapi::api::core::v1::Pod;
use metastore_operator_api::{BackupStore, ClusterSpec, DurationText, RestoreSource};
use metastore_operator_resources::{
    Capabilities, Cluster, JobBuilder, JobOwner, MemberStart, PlatformSettings, SeedRestore, claim,
    config_map, history_objects, history_secrets, initial_cluster_for_new_member, member_template,
    obsolete_objects, shared_objects, stateful_set, string_map, template_hash, to_json,
};
use serde_json::{Value, json};

fn platform() -> PlatformSettings {
    PlatformSettings {
        server_repository: "registry/metastore".into(),
        server_version: "1.2.3".into(),
        operator_image: "registry/metastore-operator:1.2.3".into(),
        operator_namespace: "metastore-system".into(),
        ..PlatformSettings::default()
    }
}

fn spec(value: Value) -> ClusterSpec {
    serde_json::from_value(value).unwrap()
}

fn test_cluster(spec: &ClusterSpec) -> Cluster<'_> {
    static PLATFORM: LazyLock<PlatformSettings> = LazyLock::new(platform);
    Cluster {
        name: "prod",
        namespace: "data",
        uid: "0000-1111",
        spec,
        smallest_volume_bytes: None,
        good_template: None,
        history_store: None,
        platform: &PLATFORM,
    }
}

fn secure_spec() -> ClusterSpec {
    spec(json!({
        "replicas": 3,
        "version": "1.2.4",
        "storage": {"size": "20Gi", "storageClassName": "fast"},
        "config": {
            "quota": "8Gi",
            "compaction": {"mode": "Periodic", "retention": "1h"},
            "extraConfig": {"max-txn-ops": "256", "enable-pprof": "true"},
            "extraEnvironment": {"GREETING": "hello"},
        },
        "tls": {
            "client": {"mode": "Required", "clientAuth": true},
            "peer": {"mode": "Required"},
            "issuer": {"certManager": {"issuerRef": {"name": "ca"}}},
        },
        "auth": {"enabled": true},
        "image": {"pullSecrets": ["registry"]},
        "pods": {
            "serviceAccount": {"name": "identity"},
            "resources": {"limits": {"memory": "2Gi"}},
            "labels": {"team": "shop", "app.kubernetes.io/name": "another"},
            "annotations": {"mesh": "off"},
            "overlay": {"metadata": {"annotations": {"a": "b"}}, "spec": {"priority": 7}},
            "jobs": {
                "resources": {"limits": {"memory": "1Gi"}},
                "nodeSelector": {"disk": "large"},
                "tolerations": [{"key": "backups", "operator": "Exists"}],
                "scratch": {"size": "40Gi", "storageClassName": "cheap"},
            },
        },
        "networkPolicy": {"enabled": true, "clientPodLabels": {"app": "shop"}},
    }))
}

fn source(store: Value, artifact: &str) -> RestoreSource {
    RestoreSource::from_artifact(serde_json::from_value(store).unwrap(), artifact)
}

fn pretty(value: &impl serde::Serialize) -> String {
    serde_json::to_string_pretty(&to_json(value)).unwrap()
}

fn running_member(cluster: &Cluster<'_>) -> Value {
    to_json(stateful_set(cluster, "prod-abcde", "running", 1, None))
}

fn config_file(cluster: &Cluster<'_>, member: &str, start: &MemberStart) -> String {
    config_map(cluster, member, start).data.unwrap()["metastore.yaml"].clone()
}

#[test]
fn default_member() {
    let spec = spec(json!({}));
    let cluster = &test_cluster(&spec);
    let set = stateful_set(cluster, "prod-abcde", "joining", 1, None);
    let start = MemberStart::Join {
        token: "token".into(),
        members: vec![
            ("a".into(), "http://a:2380".into()),
            ("prod-abcde".into(), "http://b:2380".into()),
        ],
    };
    let file = config_file(cluster, "prod-abcde", &start);
    let text = format!(
        "{}\n{}\n{file}",
        pretty(&set),
        pretty(&claim(cluster, "prod-abcde"))
    );
    insta::assert_snapshot!(text);
}

#[test]
fn custom_anti_affinity_is_merged_with_the_default_spread() {
    let preferred = json!({"weight": 1, "podAffinityTerm": {
        "topologyKey": "rack", "labelSelector": {"matchLabels": {"app": "noisy"}},
    }});
    let anti_affinity = |pods: Value| {
        let spec = spec(json!({"pods": pods}));
        let set = running_member(&test_cluster(&spec));
        let pod = set["spec"]["template"]["spec"].clone();
        let terms =
            pod["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
                .clone();
        let keys = terms.as_array().into_iter().flatten();
        let keys: Vec<_> = keys
            .map(|term| {
                term["podAffinityTerm"]["topologyKey"]
                    .as_str()
                    .unwrap()
                    .to_owned()
            })
            .collect();
        (
            keys,
            pod["topologySpreadConstraints"]
                .as_array()
                .map_or(0, Vec::len),
        )
    };

    let zone_and_node = ["topology.kubernetes.io/zone", "kubernetes.io/hostname"];
    assert_eq!(
        anti_affinity(json!({})),
        (zone_and_node.map(String::from).to_vec(), 0)
    );

    let custom = json!({"podAntiAffinity": {
        "preferredDuringSchedulingIgnoredDuringExecution": [preferred],
    }});
    assert_eq!(
        anti_affinity(json!({"affinity": custom, "topologyKeys": ["kubernetes.io/hostname"]})),
        (
            vec!["rack".to_owned(), "kubernetes.io/hostname".to_owned()],
            0
        )
    );

    assert_eq!(
        anti_affinity(json!({"spread": "Required"})),
        (Vec::new(), 2)
    );
    assert_eq!(anti_affinity(json!({"spread": "Off"})), (Vec::new(), 0));
}

#[test]
fn member_with_all_options() {
    let spec = secure_spec();
    let s3 = json!({"bucket": "b", "credentialsSecretRef": {"name": "keys"}});
    let store = json!({"s3": s3, "encryptionKeyRef": {"name": "age"}});
    let restore = SeedRestore {
        source: source(store, "data/prod/1/x.db"),
        bump_revision: Some(1000),
        replaces: None,
        min_revision: 0,
        is_latest_or_empty: false,
    };
    let cluster = &test_cluster(&spec);
    let set = stateful_set(cluster, "prod-abcde", "bootstrapping", 1, Some(&restore));
    let text = format!(
        "{}\n{}",
        pretty(&set),
        config_file(cluster, "prod-abcde", &MemberStart::Run)
    );
    insta::assert_snapshot!(text);
}

#[test]
fn permissive_member_serves_plaintext_and_tls_on_one_port() {
    let spec =
        spec(json!({"tls": {"client": {"mode": "Permissive"}, "issuer": {"operatorCA": {}}}}));
    let cluster = &test_cluster(&spec);
    let file = config_file(cluster, "a", &MemberStart::Run);
    for line in [
        r#"listen-client-urls: "https://0.0.0.0:2379,http://0.0.0.0:2379""#,
        r#"advertise-client-urls: "https://a-0.prod-peer.data.svc:2379,http://a-0.prod-peer.data.svc:2379""#,
        r#"listen-peer-urls: "https://0.0.0.0:2380""#,
    ] {
        assert!(file.contains(line), "{line} is not in\n{file}");
    }
    assert!(file.contains("client-transport-security"), "{file}");
    assert_eq!(
        cluster.client_url("a", true),
        "https://a-0.prod-peer.data.svc:2379"
    );
    let set = running_member(cluster);
    assert!(
        pretty(&set).contains("prod-server-tls"),
        "the TLS Secret is not mounted"
    );
}

/// Allowed and Preferred have the same template hash, so switching between them restarts no member.
#[test]
fn members_accept_plaintext_and_tls_during_peer_tls_migration() {
    let with_mode = |mode: &str| {
        let spec = spec(json!({"tls": {"peer": {"mode": mode}}}));
        let cluster = &test_cluster(&spec);
        let file = config_file(cluster, "a", &MemberStart::Run);
        (file, template_hash(cluster))
    };
    let allowed = with_mode("Allowed");
    let preferred = with_mode("Preferred");
    assert_eq!(allowed.1, preferred.1);
    for ((file, _), scheme) in [(allowed, "http"), (preferred, "https")] {
        for line in [
            r#"listen-peer-urls: "http://0.0.0.0:2380,https://0.0.0.0:2380""#.to_owned(),
            format!(r#"initial-advertise-peer-urls: "{scheme}://a-0.prod-peer.data.svc:2380""#),
        ] {
            assert!(file.contains(&line), "{line} is not in\n{file}");
        }
    }
    assert!(!with_mode("Disabled").0.contains("https"));
}

#[test]
fn all_shared_objects() {
    let all = Capabilities {
        cert_manager: true,
        prometheus: true,
    };
    let spec = secure_spec();
    let objects = shared_objects(&test_cluster(&spec), Some(2), true, all);
    let mut text = String::new();
    for object in &objects {
        writeln!(text, "{}", pretty(object)).unwrap();
    }
    insta::assert_snapshot!(text);
}

#[test]
fn backup_jobs() {
    let spec = secure_spec();
    let store = json!({"pvc": {"claimName": "backups"}});
    let cluster = &test_cluster(&spec);
    let owner = JobOwner {
        kind: "MetaStoreBackup",
        name: "first",
        uid: "2222",
        namespace: "data",
    };
    let builder = JobBuilder {
        owner,
        pods: &cluster.job_pod_settings(),
        platform: cluster.platform,
    };
    let artifact = source(store, "data/prod/1/first.db.zst");
    let jobs = [
        builder.backup(
            "first-backup",
            &artifact,
            cluster,
            &cluster.client_url("prod-abcde", true),
            json!({}),
        ),
        builder.for_artifact("first-verify", "verify", &artifact),
        builder.for_artifact("first-delete", "delete", &artifact),
    ];
    let text = jobs.each_ref().map(pretty).join("\n");
    insta::assert_snapshot!(text);
}

/// Verification only proves that a restore will work if the verify Pod and the restore Pod have the
/// same ServiceAccount, resources and metadata.
#[test]
fn restore_pod_matches_the_backup_and_verify_jobs() {
    let restore = SeedRestore {
        source: source(json!({}), "a"),
        bump_revision: Some(0),
        replaces: None,
        min_revision: 0,
        is_latest_or_empty: false,
    };

    let overlay = json!({"pods": {"overlay": {"spec": {"initContainers": [{"name": "own"}]}}}});
    let with_overlay = spec(overlay);
    let set = to_json(stateful_set(
        &test_cluster(&with_overlay),
        "a",
        "bootstrapping",
        1,
        Some(&restore),
    ));
    let containers = &set["spec"]["template"]["spec"]["initContainers"];
    assert_eq!(
        [&containers[0]["name"], &containers[1]["name"]],
        ["own", "restore"]
    );

    let with_resources = json!({"pods": {"resources": {"limits": {"memory": "2Gi"}}}});
    for spec in [spec(json!({})), spec(with_resources), secure_spec()] {
        let cluster = &test_cluster(&spec);
        let owner = JobOwner {
            kind: "MetaStoreTask",
            name: "back",
            uid: "2222",
            namespace: "data",
        };
        let builder = JobBuilder {
            owner,
            pods: &cluster.job_pod_settings(),
            platform: cluster.platform,
        };

        let set = to_json(stateful_set(
            cluster,
            "a",
            "bootstrapping",
            1,
            Some(&restore),
        ));
        let [member, backup, test_restore] = [
            set,
            to_json(builder.backup("b", &restore.source, cluster, "https://a", json!({}))),
            to_json(builder.for_artifact("a", "test-restore", &restore.source)),
        ]
        .map(|object| object["spec"]["template"].clone());

        let scratch = |pod: &Value| {
            let mut volumes = pod["spec"]["volumes"].as_array().unwrap().iter();
            volumes.find(|volume| volume["name"] == "scratch").cloned()
        };
        for job in [backup, test_restore] {
            let restore_resources = &member["spec"]["initContainers"][0]["resources"];
            assert_eq!(
                *restore_resources,
                job["spec"]["containers"][0]["resources"]
            );
            for field in ["serviceAccountName", "imagePullSecrets"] {
                let or_empty = |pod: &Value| pod["spec"].get(field).cloned().unwrap_or(json!([]));
                assert_eq!(or_empty(&member), or_empty(&job), "{field}");
            }
            assert_eq!(scratch(&member), scratch(&job));
            assert_eq!(
                member["metadata"]["labels"]["team"],
                job["metadata"]["labels"]["team"]
            );
            assert_eq!(
                member["metadata"]["annotations"]["mesh"],
                job["metadata"]["annotations"]["mesh"]
            );
        }

        let has_resources = |container: &Value| container["resources"].is_object();
        let containers = ["containers", "initContainers"].map(|kind| &member["spec"][kind][0]);
        assert!(
            containers.into_iter().all(has_resources),
            "a ResourceQuota would reject the Pod: {member}"
        );
    }
}

/// A node often has room for one member, but not for a second Pod of that size.
#[test]
fn jobs_inherit_member_resource_limits_but_not_requests() {
    let resources = |pods: Value| {
        json!(
            test_cluster(&spec(json!({"pods": pods})))
                .job_pod_settings()
                .resources
        )
    };
    let member = json!({"requests": {"cpu": "4", "memory": "16Gi"}, "limits": {"memory": "16Gi"}});
    let small = json!({"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"memory": "16Gi"}});
    assert_eq!(resources(json!({"resources": member})), small);
    let custom = json!({"requests": {"memory": "1Gi"}});
    let spec = json!({"resources": member, "jobs": {"resources": custom}});
    assert_eq!(resources(spec), custom);
    assert_eq!(resources(json!({})), json!({"requests": small["requests"]}));
}

#[test]
fn client_service_is_created_only_after_bootstrap() {
    let spec = spec(json!({}));
    let names = |is_bootstrapped| {
        let objects = shared_objects(
            &test_cluster(&spec),
            Some(2),
            is_bootstrapped,
            Capabilities::default(),
        );
        let name = |object: &Value| {
            [&object["kind"], &object["metadata"]["name"]]
                .map(|part| part.as_str().unwrap())
                .join("/")
        };
        objects.iter().map(name).collect::<Vec<_>>()
    };
    assert_eq!(
        names(false),
        [
            "ServiceAccount/prod",
            "Service/prod-peer",
            "PodDisruptionBudget/prod",
            "NetworkPolicy/prod"
        ]
    );
    assert_eq!(names(true).len(), 5);
}

#[test]
fn member_pod_meets_the_restricted_security_standard() {
    let spec = secure_spec();
    let set = running_member(&test_cluster(&spec));
    let pod: Pod =
        serde_json::from_value(json!({"metadata": {}, "spec": set["spec"]["template"]["spec"]}))
            .unwrap();
    let pod = pod.spec.unwrap();
    assert_eq!(pod.automount_service_account_token, Some(false));
    let security = pod.security_context.unwrap();
    assert_eq!(security.run_as_non_root, Some(true));
    assert_eq!(security.seccomp_profile.unwrap().type_, "RuntimeDefault");
    for container in pod.containers {
        let security = container.security_context.unwrap();
        assert_eq!(security.read_only_root_filesystem, Some(true));
        assert_eq!(security.allow_privilege_escalation, Some(false));
        assert_eq!(security.capabilities.unwrap().drop.unwrap(), ["ALL"]);
    }
}

/// OpenShift assigns a UID range to each namespace and rejects Pods that request other IDs.
#[test]
fn pods_omit_user_ids_when_the_platform_assigns_them() {
    let spec = secure_spec();
    let platform = PlatformSettings {
        assigns_user_ids: true,
        ..platform()
    };
    let cluster = Cluster {
        platform: &platform,
        ..test_cluster(&spec)
    };
    let text = pretty(&running_member(&cluster));
    for field in ["runAsUser", "runAsGroup", "fsGroup\""] {
        assert!(!text.contains(field), "{field} is in {text}");
    }
    assert!(text.contains("runAsNonRoot"));
}

/// These are the settings that the operator guide recommends for Istio with strict mTLS.
#[test]
fn pod_annotations_can_disable_sidecar_injection() {
    let annotation = "sidecar.istio.io/inject";
    let spec = spec(json!({"pods": {"annotations": {(annotation): "false"}}}));
    let set = running_member(&test_cluster(&spec));
    let template = &set["spec"]["template"]["metadata"];
    assert_eq!(template["annotations"][annotation], "false");
}

#[test]
fn certificates_include_alt_names_and_ip_addresses() {
    let mut spec = secure_spec();
    spec.tls.client.alt_names = Some(vec!["store.example.org".into(), "192.0.2.7".into()]);
    let capabilities = Capabilities {
        cert_manager: true,
        prometheus: false,
    };
    let objects = shared_objects(&test_cluster(&spec), Some(2), true, capabilities);
    let server = objects
        .iter()
        .find(|object| object["metadata"]["name"] == "prod-server-tls");
    let spec = &server.unwrap()["spec"];
    assert_eq!(spec["ipAddresses"], json!(["192.0.2.7"]));
    assert!(spec["dnsNames"].to_string().contains("store.example.org"));
}

#[test]
fn certificates_never_have_a_renewal_period_that_cert_manager_rejects() {
    for (duration, renew_before, expected) in [
        ("721h", "720h", json!("720h")),
        ("720h", "720h", json!(null)),
        ("1h", "4m59s", json!("5m")),
    ] {
        let mut spec = secure_spec();
        spec.tls.renew_before = renew_before.into();
        spec.tls.duration = duration.into();
        let capabilities = Capabilities {
            cert_manager: true,
            prometheus: false,
        };
        let objects = shared_objects(&test_cluster(&spec), Some(2), true, capabilities);
        let certificate = objects
            .iter()
            .find(|object| object["kind"] == "Certificate");
        assert_eq!(certificate.unwrap()["spec"]["renewBefore"], expected);
    }
}

#[test]
fn template_hash_changes_only_when_members_must_restart() {
    let base = spec(json!({}));
    let hash = |spec: &ClusterSpec| template_hash(&test_cluster(spec));
    let mut other = base.clone();
    other.replicas = 5;
    other.paused = true;
    other.progress_deadline = DurationText::from("1m");
    assert_eq!(hash(&base), hash(&other));
    for change in [
        json!({"config": {"logLevel": "debug"}}),
        json!({"config": {"heartbeatInterval": "200ms"}}),
        json!({"version": "1.2.9"}),
        json!({"pods": {"resources": {"limits": {"memory": "1Gi"}}}}),
        json!({"pods": {"overlay": {"spec": {"priority": 1}}}}),
    ] {
        assert_ne!(hash(&base), hash(&spec(change.clone())), "{change}");
    }
}

#[test]
fn memory_budget_defaults_to_the_container_limit() {
    let resources = json!({"limits": {"memory": "1Ki"}});
    let overlay = |name| json!({"spec": {"containers": [{"name": name, "resources": {"limits": {"memory": "2Ki"}}}]}});
    for (desired, budget) in [
        (json!({}), None),
        (json!({"pods": {"resources": resources}}), Some("1024")),
        (
            json!({"pods": {"resources": resources, "overlay": overlay("sidecar")}}),
            Some("1024"),
        ),
        (
            json!({"pods": {"resources": resources, "overlay": overlay("metastore")}}),
            Some("2048"),
        ),
        (
            json!({"pods": {"resources": resources}, "config": {"extraConfig": {"memory-budget-bytes": "7"}}}),
            Some("7"),
        ),
    ] {
        let file = config_file(&test_cluster(&spec(desired)), "a", &MemberStart::Run);
        assert_eq!(
            file.lines()
                .find_map(|line| line.strip_prefix("memory-budget-bytes: ")),
            budget
        );
    }
}

#[test]
fn default_quota_is_a_fifth_of_the_smallest_volume() {
    const GIBIBYTE: u64 = 1 << 30;
    let quota = |quota: Option<&str>, smallest: Option<u64>| {
        let spec = spec(json!({"storage": {"size": "50Gi"}, "config": {"quota": quota}}));
        let smallest_volume_bytes = smallest.map(|size| size * GIBIBYTE);
        let cluster = Cluster {
            smallest_volume_bytes,
            ..test_cluster(&spec)
        };
        cluster.quota_bytes() / GIBIBYTE
    };
    for (desired, smallest, expected) in [
        (None, None, 10),
        (None, Some(50), 10),
        // A manually provisioned volume.
        (None, Some(100), 10),
        // A volume that could not be expanded.
        (None, Some(10), 2),
        (Some("8Gi"), Some(10), 8),
    ] {
        assert_eq!(
            quota(desired, smallest),
            expected,
            "{desired:?} {smallest:?}"
        );
    }
}

/// A newer operator renders different Pods from the same spec, and may have to roll back.
#[test]
fn members_can_be_rendered_from_a_recorded_template() {
    let spec = secure_spec();
    let render = |cluster: &Cluster<'_>| {
        let set = running_member(cluster);
        let map = config_map(cluster, "prod-abcde", &MemberStart::Run);
        (template_hash(cluster), set, map)
    };
    let cluster = &test_cluster(&spec);
    let recorded_template = member_template(cluster);
    let before = render(cluster);
    let upgraded_platform = PlatformSettings {
        server_repository: "nowhere/metastore".into(),
        assigns_user_ids: true,
        ..platform()
    };
    let mut cluster = Cluster {
        platform: &upgraded_platform,
        ..test_cluster(&spec)
    };
    assert_ne!(render(&cluster), before);
    cluster.good_template = Some(&recorded_template);
    assert_eq!(render(&cluster), before);
}

#[test]
fn a_mirror_admits_anonymous_clients_only_on_request_or_while_peer_tls_is_turned_on() {
    for (is_allowed, peer_mode, expected) in [
        (false, "Required", false),
        (false, "Disabled", false),
        (false, "Allowed", true),
        (false, "Preferred", true),
        (true, "Required", true),
    ] {
        let mirror = json!({"endpoints": ["x"], "tlsSecretRef": {"name": "a"}, "allowAnonymousClients": is_allowed});
        let spec =
            spec(json!({"bootstrap": {"mirror": mirror}, "tls": {"peer": {"mode": peer_mode}}}));
        let file = config_file(&test_cluster(&spec), "prod-abcde", &MemberStart::Run);
        assert_eq!(
            file.contains("mirror-allow-anonymous-clients: true"),
            expected,
            "{file}"
        );
    }
}

#[test]
fn initial_cluster_round_trips_through_the_config_file() {
    let members = vec![
        ("a".to_owned(), "http://a:2380".to_owned()),
        ("b".to_owned(), "http://b:2380".to_owned()),
    ];
    let spec = spec(json!({}));
    let start = MemberStart::Join {
        token: "t".into(),
        members: members.clone(),
    };
    let file = config_file(&test_cluster(&spec), "b", &start);
    assert_eq!(initial_cluster_for_new_member(&file), members);
}

fn with_history(mut spec: ClusterSpec) -> ClusterSpec {
    let history = json!({"storeRef": {"name": "s"}, "replicas": 2});
    spec.history = serde_json::from_value(history).unwrap();
    spec
}

fn store(value: Value) -> BackupStore {
    serde_json::from_value(value).unwrap()
}

/// A cluster whose history's backup store exists.
fn archiving_cluster(spec: &ClusterSpec) -> Cluster<'_> {
    static STORE: LazyLock<BackupStore> = LazyLock::new(|| store(json!({"gcs": {"bucket": "b"}})));
    Cluster {
        history_store: spec.history.as_ref().map(|_| &*STORE),
        ..test_cluster(spec)
    }
}

#[test]
fn archiver_manifests() {
    let s3 = json!({"bucket": "b", "prefix": "p/", "endpoint": "http://s3", "credentialsSecretRef": {"name": "keys"}});
    let spec = with_history(secure_spec());
    let store = store(json!({"s3": s3, "encryptionKeyRef": {"name": "age"}}));
    let cluster = &Cluster {
        history_store: Some(&store),
        ..test_cluster(&spec)
    };
    let objects = history_objects(cluster, true, "hash");
    let secrets = history_secrets(cluster, &store);
    assert_eq!(secrets, ["prod-client-tls", "prod-operator", "keys", "age"]);
    let text = pretty(&json!(objects));
    insta::assert_snapshot!(text);
}

#[test]
fn archiver_cache_size_comes_from_the_spec_or_the_memory_limit() {
    for (limit, size, flag) in [
        ("256Mi", None, Some("--cache-bytes=33554432")),
        ("256Mi", Some("0"), Some("--cache-bytes=0")),
        ("4Gi", None, None),
        ("4Gi", Some("1Gi"), Some("--cache-bytes=1073741824")),
    ] {
        let history = json!({"storeRef": {"name": "s"}, "cacheSize": size});
        let spec =
            spec(json!({"pods": {"resources": {"limits": {"memory": limit}}}, "history": history}));
        let text = history_objects(&archiving_cluster(&spec), false, "")[0].to_string();
        assert_eq!(
            text.split('"')
                .find(|word| word.starts_with("--cache-bytes")),
            flag
        );
    }
}

#[test]
fn archiver_gets_each_unit_of_a_duration_once() {
    for (retention, expected) in [("30d", "720h"), ("1d12h", "36h"), ("1.5h30m", "2h")] {
        let history = json!({"storeRef": {"name": "s"}, "retention": retention});
        let spec = spec(json!({"history": history}));
        let text = history_objects(&archiving_cluster(&spec), false, "")[0].to_string();
        assert!(
            text.contains(&format!("\"--retention={expected}\"")),
            "{text}"
        );
    }
}

#[test]
fn each_store_type_maps_to_an_archive_location() {
    for (settings, location) in [
        (json!({"gcs": {"bucket": "b"}}), "gs://b"),
        (
            json!({"azure": {"account": "a", "container": "c", "prefix": "/p/q"}}),
            "az://c/p/q",
        ),
        (
            json!({"pvc": {"claimName": "c", "prefix": "p"}}),
            "/backups/p",
        ),
    ] {
        let spec = with_history(spec(json!({})));
        let store = store(settings);
        let cluster = Cluster {
            history_store: Some(&store),
            ..test_cluster(&spec)
        };
        let text = history_objects(&cluster, false, "")[0].to_string();
        assert!(
            text.contains(&format!("\"--to={location}/data/prod/history\"")),
            "{text}"
        );
    }
}

#[test]
fn archiver_lifecycle_follows_the_spec_without_member_restarts() {
    let without_history = spec(json!({"hibernated": true}));
    let history_enabled = with_history(without_history.clone());
    assert_eq!(
        template_hash(&test_cluster(&history_enabled)),
        template_hash(&test_cluster(&without_history))
    );
    let objects = history_objects(&archiving_cluster(&history_enabled), false, "");
    assert_eq!(objects[0]["spec"]["replicas"], 0);
    for (spec, expected) in [(history_enabled, 0), (without_history, objects.len())] {
        let cluster = &archiving_cluster(&spec);
        let obsolete = obsolete_objects(
            cluster,
            &history_objects(cluster, false, ""),
            Capabilities::default(),
        );
        let archiver_objects = obsolete
            .iter()
            .filter(|object| object["metadata"]["name"] == "prod-history");
        assert_eq!(archiver_objects.count(), expected);
    }
}

#[test]
fn metrics_port_is_open_unless_the_spec_restricts_it() {
    let sources = |policy: Value, port: u16| {
        let spec = with_history(spec(json!({"networkPolicy": policy})));
        let mut objects =
            shared_objects(&test_cluster(&spec), Some(2), true, Capabilities::default());
        objects.extend(history_objects(&archiving_cluster(&spec), false, ""));
        let policies = objects
            .iter()
            .filter(|object| object["kind"] == "NetworkPolicy");
        let rules = policies.flat_map(|policy| policy["spec"]["ingress"].as_array().unwrap());
        let rules = rules.filter(|rule| rule["ports"][0]["port"] == port);
        rules
            .map(|rule| rule["from"].as_array().cloned())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        sources(json!({"clientPodLabels": {"app": "shop"}}), 2381),
        [None, None]
    );
    let policy = json!({"clientPodLabels": {"app": "shop"}, "metricsNamespaces": ["monitoring"]});
    let [Some(clients)] = &sources(policy.clone(), 2379)[..] else {
        panic!("expected one rule that restricts the client port")
    };
    let prometheus = json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}});
    assert!(!clients.contains(&prometheus));

    let operator = clients.last().unwrap().clone();
    assert!(
        operator.to_string().contains("metastore-system"),
        "{operator}"
    );
    let expected = Some(vec![prometheus, operator]);
    for policy in [policy, json!({"metricsNamespaces": ["monitoring"]})] {
        assert_eq!(sources(policy, 2381), [expected.clone(), expected.clone()]);
    }
}

#[test]
fn pod_monitors_have_the_expected_job_names_and_labels() {
    let spec = spec(json!({"monitoring": {"labels": {"team": "shop"}}}));
    let spec = with_history(spec);
    let pod_monitor_labels = string_map([("release", "stack"), ("team", "platform")]);
    let platform = PlatformSettings {
        pod_monitor_labels,
        ..platform()
    };
    let cluster = Cluster {
        name: "etcd",
        platform: &platform,
        ..test_cluster(&spec)
    };
    let capabilities = Capabilities {
        prometheus: true,
        cert_manager: false,
    };

    let objects = shared_objects(&cluster, Some(2), true, capabilities);
    let jobs = objects
        .iter()
        .filter(|object| object["kind"] == "PodMonitor")
        .map(|monitor| {
            let labels = &monitor["metadata"]["labels"];
            assert_eq!([&labels["release"], &labels["team"]], ["stack", "shop"]);
            &monitor["spec"]["podMetricsEndpoints"][0]["relabelings"][0]["replacement"]
        });
    assert_eq!(
        jobs.collect::<Vec<_>>(),
        ["metastore-etcd/data/etcd", "metastore-archiver"]
    );
}

fn environment(pod: &Value) -> Value {
    let variables = pod["containers"][0]["env"].as_array().into_iter().flatten();
    variables
        .map(|it| (it["name"].as_str().unwrap(), it["value"].clone()))
        .collect()
}

#[test]
fn only_pods_that_use_a_bucket_get_the_proxy_and_the_private_ca() {
    let proxy_environment = string_map([
        ("HTTP_PROXY", "http://user:hunter2@proxy"),
        ("HTTPS_PROXY", "http://proxy"),
        ("NO_PROXY", "internal"),
    ]);
    let platform = PlatformSettings {
        proxy_environment,
        ..platform()
    };
    let spec = with_history(spec(json!({})));
    let bucket = json!({"s3": {"bucket": "b", "caSecretRef": {"name": "company-ca"}}});

    for (settings, is_bucket) in [(bucket, true), (json!({"pvc": {"claimName": "b"}}), false)] {
        let source = source(settings, "a");
        let cluster = &Cluster {
            platform: &platform,
            history_store: Some(&source.store),
            ..test_cluster(&spec)
        };
        let owner = JobOwner {
            kind: "MetaStoreBackup",
            name: "b",
            uid: "2",
            namespace: "data",
        };
        let builder = JobBuilder {
            owner,
            pods: &cluster.job_pod_settings(),
            platform: &platform,
        };
        let pod = |object: Value| object["spec"]["template"]["spec"].clone();
        assert_eq!(
            environment(&pod(running_member(cluster)))["HTTPS_PROXY"],
            Value::Null
        );

        let restore = SeedRestore {
            source: source.clone(),
            bump_revision: Some(0),
            replaces: None,
            min_revision: 0,
            is_latest_or_empty: false,
        };
        let mut seed = pod(to_json(stateful_set(
            cluster,
            "a",
            "bootstrapping",
            1,
            Some(&restore),
        )));
        seed["containers"] = seed["initContainers"].take();
        let job = pod(to_json(builder.backup(
            "b",
            &source,
            cluster,
            "http://a",
            json!({}),
        )));
        let archiver = pod(history_objects(cluster, false, "").remove(0));

        for pod in [seed, job, archiver] {
            let environment = environment(&pod);
            let actual =
                ["HTTPS_PROXY", "NO_PROXY", "AWS_CA_BUNDLE"].map(|name| environment[name].as_str());
            let expected = [
                "http://proxy",
                "internal,.svc,.svc.cluster.local,169.254.169.254,169.254.170.2,169.254.170.23,\
                 fd00:ec2::254,fd00:ec2::23,169.254.169.252,metadata.google.internal",
                "/etc/metastore/backup-ca/ca.crt",
            ];
            assert_eq!(actual, expected.map(|value| is_bucket.then_some(value)));
            assert_eq!(pod["volumes"].to_string().contains("company-ca"), is_bucket);

            let reference = json!({"key": "HTTP_PROXY", "name": "metastore-operator-proxy"});
            let mut variables = pod["containers"][0]["env"].as_array().unwrap().iter();
            let has_reference = variables.any(|it| it["valueFrom"]["secretKeyRef"] == reference);
            assert_eq!(has_reference, is_bucket);
            assert!(!pod.to_string().contains("hunter2"), "{pod}");
        }
    }
}

#[test]
fn client_namespaces_admit_only_the_labelled_pods() {
    let policy = json!({"clientNamespaces": ["shop"], "clientPodLabels": {"app": "a"}});
    let spec = spec(json!({"networkPolicy": policy}));
    let objects = shared_objects(&test_cluster(&spec), None, true, Capabilities::default());
    let policy = objects
        .iter()
        .find(|object| object["kind"] == "NetworkPolicy")
        .unwrap();

    let rule = &policy["spec"]["ingress"][1];
    assert_eq!(rule["ports"], json!([{"port": 2379, "protocol": "TCP"}]));
    let shop = json!({
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "shop"}},
        "podSelector": {"matchLabels": {"app": "a"}},
    });
    assert_eq!(rule["from"].as_array().unwrap().last(), Some(&shop));
}

/// Neither the server nor cert-manager knows days.
#[test]
fn days_are_rendered_as_hours() {
    let mut spec = secure_spec();
    spec.config.compaction.retention = "2d".into();
    spec.tls.duration = "90d".into();
    let cluster = &test_cluster(&spec);
    assert!(config_file(cluster, "a", &MemberStart::Run).contains(r#"retention: "48h""#));

    let capabilities = Capabilities {
        cert_manager: true,
        prometheus: false,
    };
    let objects = shared_objects(cluster, None, true, capabilities);
    let certificate = objects
        .iter()
        .find(|object| object["kind"] == "Certificate");
    assert_eq!(certificate.unwrap()["spec"]["duration"], "2160h");
}

/// The operator guide recommends this overlay for Kubernetes clusters that cache DNS responses.
#[test]
fn an_overlay_can_delay_readiness_without_replacing_the_probe() {
    let probe = |desired: serde_json::Value| {
        let spec = spec(desired);
        let set = to_json(stateful_set(&test_cluster(&spec), "a", "running", 1, None));
        set["spec"]["template"]["spec"]["containers"][0]["readinessProbe"].clone()
    };
    let mut expected = probe(json!({}));
    assert_eq!(expected["httpGet"]["path"], "/readyz");
    expected["initialDelaySeconds"] = json!(35);

    let container = json!({"name": "metastore", "readinessProbe": {"initialDelaySeconds": 35}});
    let overlay = json!({"spec": {"containers": [container]}});
    assert_eq!(probe(json!({"pods": {"overlay": overlay}})), expected);
}
