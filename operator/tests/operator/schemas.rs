//! Tests that are generated from the schemas of the CRDs: the operator can handle whatever they
//! accept, and every setting has an effect. The CEL rules are ignored, so the objects are a
//! superset.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator_api::extra_config::{
    ALLOWED_KEYS, BOOLEANS, DURATIONS, KEYS_WITH_FIELDS, LISTS, NUMBERS,
};
use metastore_operator_api::{
    BackupSpec, BackupStore, ClusterSpec, DurationText, QuantityText, RestoreSource, ScheduleSpec,
    TaskSpec, UserSpec, definitions, root_schema,
};
use metastore_operator_core::{
    ClaimObservation, EffectiveSpec, ListedMember, MemberObservation, MemberPhase, Observation,
    PersistedState, PodObservation, Probe, ProbeResponse, ScheduleObservation, SpecContext,
    TaskObservation, decide, decide_schedule,
};
use metastore_operator_resources::{
    Capabilities, Cluster, JobBuilder, JobOwner, MemberStart, PlatformSettings, claim, config_file,
    history_objects, shared_objects, stateful_set,
};
use metastore_options::{Kind, OPTIONS, Status};
use proptest::strategy::{Strategy, ValueTree};
use proptest::string::{RegexGeneratorStrategy, string_regex};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::Deserialize;
use serde_json::{Value, json};

const OBJECTS_PER_KIND: usize = 100;

fn spec_schemas() -> &'static BTreeMap<String, Value> {
    static SCHEMAS: LazyLock<BTreeMap<String, Value>> = LazyLock::new(|| {
        let schema = |crd| root_schema(crd)["properties"]["spec"].take();
        let all = definitions();
        all.iter()
            .map(|crd| (crd.spec.names.kind.clone(), schema(crd)))
            .collect()
    });
    &SCHEMAS
}

/// Generates values that match a schema.
struct Generator {
    seed: u64,
    random: StdRng,
    runner: TestRunner,
    strategies: BTreeMap<(String, u32), RegexGeneratorStrategy<String>>,
    /// The strings so far, with their patterns.
    strings: Vec<(String, String)>,
}

impl Generator {
    fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &random.random::<[u8; 32]>());
        let runner = TestRunner::new_with_rng(Config::default(), rng);
        Self {
            seed,
            random,
            runner,
            strategies: BTreeMap::new(),
            strings: Vec::new(),
        }
    }

    fn value(&mut self, schema: &Value) -> Value {
        if let Some(values) = schema["enum"].as_array() {
            return values.choose(&mut self.random).unwrap().clone();
        }

        let kind = match schema["x-kubernetes-int-or-string"].as_bool() {
            Some(true) => ["integer", "string"].choose(&mut self.random).copied(),
            _ => schema["type"].as_str(),
        };
        match kind {
            Some("boolean") => json!(self.random.random_bool(0.5)),
            Some("integer") => json!(self.integer(schema)),
            Some("string") => json!(self.string(schema)),
            Some("array") => {
                let min = schema["minItems"].as_u64().unwrap_or(0);
                (0..self.random.random_range(min..3))
                    .map(|_| self.value(&schema["items"]))
                    .collect()
            }
            Some("object") => self.object(schema),
            _ => panic!("cannot generate {schema}"),
        }
    }

    fn object(&mut self, schema: &Value) -> Value {
        let mut object = json!({});
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let is_required = schema["required"]
                .as_array()
                .is_some_and(|all| all.contains(&json!(name)));
            if is_required || self.random.random_bool(0.5) {
                let is_null = field["nullable"] == true && self.random.random_bool(0.1);
                object[name] = if is_null {
                    Value::Null
                } else {
                    self.value(field)
                };
            }
        }

        if let Some(values) = schema.get("additionalProperties") {
            for key in ["memory", "example.com/a"]
                .into_iter()
                .take(self.random.random_range(0..3))
            {
                object[key] = self.value(values);
            }
        }
        object
    }

    /// Prefers the bounds, where overflows are.
    fn integer(&mut self, schema: &Value) -> i64 {
        let bound = |name: &str, default| schema[name].as_f64().map_or(default, |it| it as i64);
        let min = bound("minimum", i64::MIN);
        let max = bound("maximum", i64::MAX);
        let small = self.random.random_range(-1..100).clamp(min, max);
        *[min, max, small, small].choose(&mut self.random).unwrap()
    }

    fn string(&mut self, schema: &Value) -> String {
        if schema["format"] == "date-time" {
            let times = [
                "0001-01-01T00:00:00Z",
                "2026-12-29T12:00:00.5+01:00",
                "9999-01-01T00:00:00Z",
            ];
            return (*times.choose(&mut self.random).unwrap()).to_owned();
        }

        let rule = schema["x-kubernetes-validations"][0]["rule"].as_str();
        let rule = rule.and_then(|it| it.strip_prefix("self.matches(r'")?.strip_suffix("')"));
        let pattern = schema["pattern"].as_str().or(rule).unwrap_or("[ -~ä]*");
        let length = |name: &str, default| schema[name].as_u64().unwrap_or(default);
        let lengths = length("minLength", 0)..=length("maxLength", u64::MAX);
        for _ in 0..1000 {
            let repeats = *[1, 3, 25].choose(&mut self.random).unwrap();
            let strategy = self.strategies.entry((pattern.to_owned(), repeats));
            let strategy =
                strategy.or_insert_with(|| string_regex(&bounded(pattern, repeats)).unwrap());
            let text = strategy.new_tree(&mut self.runner).unwrap().current();
            if lengths.contains(&(text.chars().count() as u64)) {
                self.strings.push((pattern.to_owned(), text.clone()));
                return text;
            }
        }
        panic!("cannot generate {schema}");
    }

    /// Generates the spec of a kind, and decodes it.
    fn spec<T: for<'de> Deserialize<'de>>(&mut self, kind: &str) -> T {
        let spec = self.value(&spec_schemas()[kind]);
        T::deserialize(&spec).unwrap_or_else(|error| panic!("SEED={}: {error}: {spec}", self.seed))
    }
}

/// Removes the anchors of a pattern, which proptest rejects, and limits its repetitions.
fn bounded(pattern: &str, repeats: u32) -> String {
    let mut result = String::new();
    let mut is_escaped = false;
    let mut is_in_class = false;
    for character in pattern.chars() {
        match character {
            _ if is_escaped || is_in_class => result.push(character),
            '^' | '$' => {}
            '*' => result += &format!("{{0,{repeats}}}"),
            '+' => result += &format!("{{1,{repeats}}}"),
            _ => result.push(character),
        }
        if !is_escaped && matches!(character, '[' | ']') {
            is_in_class = character == '[';
        }
        is_escaped = !is_escaped && character == '\\';
    }
    result
}

fn cluster<'a>(spec: &'a ClusterSpec, store: &'a BackupStore) -> Cluster<'a> {
    static PLATFORM: LazyLock<PlatformSettings> = LazyLock::new(PlatformSettings::default);
    Cluster {
        name: "c",
        namespace: "n",
        uid: "1",
        spec,
        smallest_volume_bytes: None,
        good_template: None,
        history_store: Some(store),
        platform: &PLATFORM,
    }
}

/// Builds every kind of Kubernetes object that a cluster has.
fn render(spec: &ClusterSpec, store: &BackupStore) -> Value {
    let cluster = &cluster(spec, store);
    let owner = JobOwner {
        kind: "MetaStoreBackup",
        name: "b",
        uid: "2",
        namespace: "n",
    };
    let jobs = JobBuilder {
        owner,
        pods: &cluster.job_pod_settings(),
        platform: cluster.platform,
    };
    let target = RestoreSource::from_artifact(store.clone(), "a");

    json!([
        stateful_set(cluster, "m", "running", 1, None),
        config_file(cluster, "m", &MemberStart::Run),
        claim(cluster, "m"),
        shared_objects(
            cluster,
            Some(2),
            true,
            Capabilities {
                cert_manager: true,
                prometheus: true
            }
        ),
        history_objects(cluster, true, ""),
        jobs.backup("b", &target, cluster, "https://m", json!({})),
    ])
}

/// A serving member whose store is nearly full and fragmented, so that most rules have work to do.
fn running_cluster(cluster: &Cluster<'_>) -> Observation {
    let bytes = cluster.spec.storage.size.units().unwrap();
    let response = ProbeResponse {
        member_id: 1,
        cluster_id: 7,
        leader_id: 1,
        db_size_bytes: 1 << 30,
        db_quota_bytes: 100,
        quota_used_bytes: 92,
        ..ProbeResponse::default()
    };
    let member = MemberObservation {
        name: "m".into(),
        desired_replicas: 1,
        phase: MemberPhase::Running,
        recorded_id: Some(1),
        pod: Some(PodObservation {
            is_ready: true,
            ..PodObservation::default()
        }),
        claim: Some(ClaimObservation {
            requested_bytes: bytes,
            capacity_bytes: bytes,
            ..Default::default()
        }),
        probe: Probe::Responded(response),
        ..MemberObservation::default()
    };
    let listed = ListedMember {
        id: 1,
        name: "m".into(),
        peer_urls: vec![cluster.peer_url("m")],
        is_learner: false,
    };

    Observation {
        cluster: "c".into(),
        namespace: "n".into(),
        persisted: Some(PersistedState {
            cluster_id: Some(7),
            ..PersistedState::default()
        }),
        members: vec![member],
        member_list: Some(vec![listed]),
        desired_storage_bytes: bytes,
        quota_bytes: cluster.quota_bytes(),
        ..Observation::default()
    }
}

#[test]
fn operator_handles_every_object_that_the_schemas_accept() {
    assert_eq!(
        spec_schemas().len(),
        6,
        "generate objects of the new kind below"
    );
    let now = Timestamp::from_second(1_800_000_000).unwrap();

    for seed in metastore_tests::seeds(1) {
        let mut generator = Generator::new(seed);
        for _ in 0..OBJECTS_PER_KIND {
            let _: BackupSpec = generator.spec("MetaStoreBackup");
            let _: UserSpec = generator.spec("MetaStoreUser");
            let store: BackupStore = generator.spec("MetaStoreBackupStore");
            let schedule: ScheduleSpec = generator.spec("MetaStoreBackupSchedule");
            let task: TaskSpec = generator.spec("MetaStoreTask");
            let spec: ClusterSpec = generator.spec("MetaStoreCluster");
            assert_scalars_parse(&mut generator);

            let mut spec = EffectiveSpec::new(&spec, &SpecContext::default()).spec;
            render(&spec, &store);
            decide(&spec, &Observation::default(), now);

            spec.paused = false;
            spec.hibernated = false;
            let mut observed = running_cluster(&cluster(&spec, &store));
            observed.tasks = vec![TaskObservation {
                spec: task,
                ..TaskObservation::default()
            }];
            observed.previous_status = decide(&spec, &observed, now).status;
            decide(&spec, &observed, now + SignedDuration::from_hours(1));

            assert_runs_or_is_stalled(schedule, now, seed);
        }
    }
}

fn assert_scalars_parse(generator: &mut Generator) {
    let fields = &spec_schemas()["MetaStoreCluster"]["properties"];
    let duration = fields["progressDeadline"]["pattern"].as_str().unwrap();
    let quantity = fields["storage"]["properties"]["size"]["pattern"]
        .as_str()
        .unwrap();

    for (pattern, text) in generator.strings.drain(..) {
        let is_valid = if pattern == duration {
            DurationText(text.clone()).parse().is_some()
        } else {
            pattern != quantity || QuantityText(text.clone()).units().is_some()
        };
        assert!(is_valid, "SEED={}: cannot parse {text}", generator.seed);
    }
}

fn assert_runs_or_is_stalled(schedule: ScheduleSpec, now: Timestamp, seed: u64) {
    for time_zone in [schedule.time_zone.clone(), "UTC".to_owned()] {
        let spec = ScheduleSpec {
            time_zone,
            suspend: false,
            ..schedule.clone()
        };
        let status = decide_schedule(&spec, &ScheduleObservation::default(), now).status;
        let is_stalled = status
            .conditions
            .iter()
            .any(|c| c.type_ == "Stalled" && c.status == "True");
        assert_ne!(
            is_stalled,
            status.next_schedule_time.is_some(),
            "SEED={seed}: {spec:?}"
        );
    }
}

/// The settings that appear in no object that [`render`] builds, because they steer what the
/// operator does. The tests of the rules and of reconciliation cover them.
const STEERING_FIELDS: [&str; 15] = [
    "bootstrap.new",
    "bootstrap.restore",
    "deletion.policy",
    "history.storeRef",
    "maintenance",
    "paused",
    "pdb.enabled",
    "pods.rebalanceAfter",
    "progressDeadline",
    "recovery",
    "replicas",
    "storage.autoGrow",
    "storage.retain",
    "tls.issuer.operatorCA",
    "upgrade.allowDowngrade",
];

/// Specs that, between them, have every optional part.
fn full_specs() -> [Value; 2] {
    let spec = |issuer: Value| {
        json!({
            "auth": {"enabled": true, "rootSecretRef": {"name": "root"}},
            "bootstrap": {"mirror": {"endpoints": ["a"], "tlsSecretRef": {"name": "a"}}},
            "history": {"storeRef": {"name": "s"}},
            "pods": {"jobs": {"scratch": {"size": "1Gi"}}, "resources": {"limits": {"memory": "1Gi"}}},
            "tls": {"client": {"mode": "Required"}, "issuer": issuer},
        })
    };
    let secrets = json!({"server": "s", "peer": "p", "client": "c"});
    [
        json!({"certManager": {"issuerRef": {"name": "a"}}}),
        json!({"secrets": secrets}),
    ]
    .map(spec)
}

/// Returns the path and schema of each setting. Kubernetes' own types count as one setting.
fn settings<'a>(path: &str, schema: &'a Value) -> Vec<(String, &'a Value)> {
    let is_builtin = [".affinity", ".overlay", ".resources"]
        .iter()
        .any(|name| path.ends_with(name));
    let fields = schema["properties"]
        .as_object()
        .filter(|fields| !is_builtin && !fields.is_empty());
    let Some(fields) = fields else {
        return vec![(path[1..].to_owned(), schema)];
    };
    fields
        .iter()
        .flat_map(|(name, field)| settings(&format!("{path}.{name}"), field))
        .collect()
}

#[test]
fn every_setting_changes_an_object_or_steers_the_operator() {
    let store = BackupStore::deserialize(json!({"gcs": {"bucket": "b"}})).unwrap();
    let try_render = |spec: &Value| Some(render(&ClusterSpec::deserialize(spec).ok()?, &store));
    let bases = full_specs().map(|spec| (try_render(&spec).unwrap(), spec));
    let mut generator = Generator::new(metastore_tests::seed());

    let mut ignored = Vec::new();
    let mut unused = BTreeSet::from(STEERING_FIELDS);
    for (path, schema) in settings("", &spec_schemas()["MetaStoreCluster"]) {
        let is_parent = |field: &&str| format!("{path}.").starts_with(&format!("{field}."));
        if let Some(field) = STEERING_FIELDS.into_iter().find(is_parent) {
            unused.remove(field);
            continue;
        }

        let has_effect = bases.iter().cycle().take(200).any(|(before, spec)| {
            let mut spec = spec.clone();
            *path
                .split('.')
                .fold(&mut spec, |value, name| &mut value[name]) = generator.value(schema);
            try_render(&spec).is_some_and(|after| after != *before)
        });
        if !has_effect {
            ignored.push(path);
        }
    }
    assert_eq!(
        ignored, [""; 0],
        "SEED={}: these settings have no effect",
        generator.seed
    );
    assert!(unused.is_empty(), "these fields do not exist: {unused:?}");
}

/// Returns the keys of the config files for these `extraConfig` settings, with their values.
fn rendered_config(extra_config: &Value) -> BTreeMap<String, String> {
    let mut spec = full_specs()[0].clone();
    spec["config"]["extraConfig"] = extra_config.clone();
    spec["bootstrap"]["mirror"]["allowAnonymousClients"] = json!(true);
    let spec = ClusterSpec::deserialize(spec).unwrap();
    let store = BackupStore::default();

    let starts = [MemberStart::ForceNewCluster, MemberStart::ResetRootPassword];
    let files = starts.map(|start| config_file(&cluster(&spec, &store), "m", &start));
    let entries = files
        .iter()
        .flat_map(|file| file.lines())
        .filter_map(|line| line.split_once(": "));
    entries
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// The CRD rejects all other keys, including those that the operator would overwrite.
#[test]
fn every_allowed_key_of_extra_config_reaches_the_config_file() {
    let config = rendered_config(&ALLOWED_KEYS.iter().map(|key| (*key, "4711")).collect());
    for key in ALLOWED_KEYS {
        // Only text is quoted, so that the server reads each value with the type that it expects.
        let option = OPTIONS
            .iter()
            .find(|it| it.file_key_path() == *key)
            .unwrap();
        let typed = match option.kind {
            Kind::Unsigned | Kind::Unsigned32 | Kind::Signed => Some(NUMBERS),
            Kind::Duration => Some(DURATIONS),
            Kind::Boolean => Some(BOOLEANS),
            Kind::List | Kind::Set if *key != "host-whitelist" => Some(LISTS),
            _ => None,
        };
        assert!(typed.is_none_or(|it| it.keys.contains(key)), "{key}");
        let expected = if typed.is_some() { "4711" } else { "\"4711\"" };
        assert_eq!(config[*key], expected, "{key}");
    }

    let own = rendered_config(&json!({}));
    let overridable: Vec<_> = ALLOWED_KEYS
        .iter()
        .filter(|key| own.contains_key(**key))
        .collect();
    assert_eq!(overridable, [&"memory-budget-bytes"]);
    assert!(
        KEYS_WITH_FIELDS
            .iter()
            .all(|(key, _)| own.contains_key(*key))
    );
}

/// Options that the operator neither sets nor allows, because they would break its members.
const WITHHELD_OPTIONS: [&str; 5] = [
    "discovery-srv",
    "discovery-srv-name",
    "listen-client-http-urls",
    "self-signed-cert-validity",
    "wal-dir",
];

#[test]
fn every_server_option_is_set_allowed_or_withheld() {
    let supported = OPTIONS
        .iter()
        .filter(|option| option.status == Status::Supported);
    let keys = supported.map(|option| option.file_key_path());
    let keys: BTreeSet<_> = keys.filter(|key| !key.contains('.')).collect();

    let own = rendered_config(&json!({}));
    let own = own
        .keys()
        .map(String::as_str)
        .filter(|key| !key.ends_with("-transport-security"));
    let classified: BTreeSet<_> = own
        .chain(ALLOWED_KEYS.iter().copied())
        .chain(WITHHELD_OPTIONS)
        .collect();

    let unclassified: Vec<_> = keys.difference(&classified).collect();
    let unknown: Vec<_> = classified.difference(&keys).collect();
    assert!(
        unclassified.is_empty(),
        "add to ALLOWED_KEYS or WITHHELD_OPTIONS: {unclassified:?}"
    );
    assert!(
        unknown.is_empty(),
        "the server does not support {unknown:?}"
    );
}
