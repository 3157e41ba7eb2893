//! A model of Kubernetes and the cluster, limited to what the operator's decisions depend on.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::{
    BackupStore, ClusterSpec, ClusterStatus, DurationText, JobPhase, RecoverQuorumTask,
    RestoreInPlaceTask, RestoreSourceSpec, TaskSpec, TlsMode, names,
};
use metastore_operator_core::{
    Action, ClaimObservation, ClusterHealth, FORCE_NEW_CLUSTER_TEMPLATE_PREFIX, JobReport,
    JobState, ListedMember, MemberObservation, MemberPhase, NodeObservation, Observation,
    PersistedState, PodObservation, Probe, ProbeResponse, RestoreObservation, StartMode,
    StateUpdate, StorageState, TaskObservation, TaskStep, VerifyReport, change_state, classify,
    decide, force_new_cluster_hash, next_tls_mode, quorum,
};

/// The number of steps within which the world must converge.
pub const CONVERGENCE_STEPS: usize = 600;
/// The duration of a repair that takes longer than `unhealthyAfter`.
pub const LONG_REPAIR_STEPS: u32 = 15;
/// The duration of a repair that never finishes.
pub const ENDLESS_REPAIR_STEPS: u32 = u32::MAX;
/// The number of consecutive idle steps that count as convergence.
const IDLE_STEPS: usize = 4;

/// A StatefulSet, its Pod and its ConfigMap.
#[derive(Clone, Debug)]
pub struct StatefulSet {
    pub replicas: i32,
    pub hash: String,
    pod_hash: String,
    phase: MemberPhase,
    id: Option<u64>,
    initial_cluster_for_new_member: Vec<(String, String)>,
    start: StartMode,
    /// Whether the member is configured to force a new cluster on startup.
    force_new_cluster: bool,
    /// Steps until the Pod runs again.
    pub down_steps: u32,
    template_applied_at: Timestamp,
    /// After a new template is applied, the old Pod remains until `down_steps` have passed.
    pod_created_at: Timestamp,
    /// When the node was lost. The Pod is not running, and its status is stale.
    pub node_lost_at: Option<Timestamp>,
}

/// A PVC.
#[derive(Clone, Debug, Default)]
pub struct Volume {
    /// The ID of the member whose data is on this volume, or `None` if the volume is empty.
    pub member_id: Option<u64>,
    retired: bool,
    /// Steps left in the storage repair. Until the repair finishes, the member neither serves
    /// clients nor counts toward the quorum.
    repair_steps: u32,
}

/// The complete state of the simulation.
#[derive(Clone, Default)]
pub struct World {
    pub now: Timestamp,
    pub spec: ClusterSpec,
    /// A counter of changes to the Pod template, whether by a spec change or an operator upgrade.
    pub generation: u64,
    /// How many generations came from operator upgrades rather than spec changes.
    operator_upgrades: u64,
    /// The desired peer TLS mode.
    pub tls: TlsMode,
    /// The generation whose image does not exist, so that its members cannot start.
    pub bad_generation: Option<u64>,
    /// The template that the operator has last recorded as bad.
    bad_hash: String,
    status: ClusterStatus,
    pub persisted: Option<PersistedState>,
    pub sets: BTreeMap<String, StatefulSet>,
    pub volumes: BTreeMap<String, Volume>,
    pub member_list: Vec<ListedMember>,
    pub leader: Option<u64>,
    pub bootstraps: u32,
    /// First members that were replaced. The clusters that they bootstrapped do not count as a
    /// second bootstrap, because no member joins them.
    former_seeds: Vec<String>,
    next_id: u64,
    next_name: u64,
    pub task: Option<TaskObservation>,
    /// The number of in-place restores requested.
    restores: u32,
    test_restore: JobState,
    safety_backup: Option<JobPhase>,
    /// The operator crashes after the API call with this zero-based index. It never crashes after
    /// an action's last call.
    pub crash_after: Option<u32>,
    operator_crashes: u32,
    /// Members whose local volumes are on cordoned nodes.
    pub cordoned: Vec<String>,
    pub trace: Vec<Rc<str>>,
}

impl World {
    pub fn new(replicas: i32) -> Self {
        let mut spec = ClusterSpec {
            replicas,
            ..ClusterSpec::default()
        };
        spec.recovery.member_replacement.unhealthy_after = DurationText::from("1m");
        spec.recovery.member_replacement.max_per_hour = 100;
        Self {
            now: Timestamp::from_second(1_800_000_000).unwrap(),
            spec,
            tls: TlsMode::Required,
            next_id: 1,
            ..Self::default()
        }
    }

    pub fn log(&mut self, text: &str) {
        self.trace.push(text.into());
    }

    /// Returns the generation and TLS mode of the effective spec, which after a rollback is the
    /// last known good one.
    pub fn effective_spec(&self) -> (u64, TlsMode) {
        match self.last_good_spec() {
            Some(good) if self.is_rolled_back() => good,
            _ => self.desired_spec(),
        }
    }

    fn last_good_spec(&self) -> Option<(u64, TlsMode)> {
        let text = self.persisted.as_ref()?.good_spec.as_ref()?;
        Some(serde_json::from_str(text).unwrap())
    }

    fn desired_spec(&self) -> (u64, TlsMode) {
        let persisted = self.persisted.as_ref();
        let has_members = match persisted {
            Some(persisted) => persisted.cluster_id.is_some(),
            None => !self.volumes.is_empty(),
        };
        let last_good_tls_mode = self.last_good_spec().map(|(_, tls)| tls);
        let tls = next_tls_mode(last_good_tls_mode, has_members, self.tls);
        (self.spec_generation(), tls)
    }

    fn desired_hash(&self) -> String {
        let mut schemes = self.desired_spec().1.schemes().to_vec();
        schemes.sort();
        format!("{}{}", hash_prefix(self.generation), schemes.join("+"))
    }

    /// Returns the hash of the effective template, which after a rollback is the last known good
    /// one.
    pub fn effective_hash(&self) -> String {
        match &self.persisted {
            Some(persisted) if self.is_rolled_back() => persisted.good_template.clone().unwrap(),
            _ => self.desired_hash(),
        }
    }

    fn spec_generation(&self) -> u64 {
        self.generation - self.operator_upgrades
    }

    fn serialized_spec(&self) -> String {
        serde_json::to_string(&self.effective_spec()).unwrap()
    }

    fn is_rolled_back(&self) -> bool {
        let generation = i64::try_from(self.spec_generation()).unwrap();
        let persisted = self.persisted.as_ref();
        let bad = persisted.and_then(|persisted| persisted.bad_template.as_ref());
        let is_operator_change =
            self.last_good_spec().map(|(generation, _)| generation) == Some(self.spec_generation());
        bad.is_some_and(|bad| {
            bad.generation == generation
                && self.bad_hash == self.desired_hash()
                && !(is_operator_change && bad.is_retry_due(self.now))
        })
    }

    /// Upgrades the operator to a version that renders different templates.
    pub fn upgrade_operator(&mut self) {
        self.generation += 1;
        self.operator_upgrades += 1;
        self.log("operator upgraded");
    }

    fn is_bootstrapped(&self) -> bool {
        self.persisted
            .as_ref()
            .is_some_and(|persisted| persisted.cluster_id.is_some())
    }

    /// Returns the member ID on the member's volume, or `None` if the volume is empty or lost.
    fn stored_id(&self, name: &str) -> Option<u64> {
        self.volumes.get(name)?.member_id
    }

    /// Returns the member's ID if it is running with intact data.
    fn serving_id(&self, name: &str) -> Option<u64> {
        let id = self.running_id(name)?;
        (self.volumes[name].repair_steps == 0).then_some(id)
    }

    /// Whether the member is a running voter whose storage repair is in progress and will finish.
    fn is_repairing(&self, name: &str) -> bool {
        let is_voter = self
            .running_id(name)
            .is_some_and(|id| self.voters().contains(&id));
        is_voter && (1..=LONG_REPAIR_STEPS).contains(&self.volumes[name].repair_steps)
    }

    /// Corrupts a voter's storage, unless that could lose the quorum permanently.
    pub fn corrupt(&mut self, name: &str, steps: u32) -> bool {
        let is_voter = self
            .serving_id(name)
            .is_some_and(|id| self.voters().contains(&id));
        let is_injected = is_voter && self.has_quorum_without(name);
        if is_injected {
            self.volumes.get_mut(name).unwrap().repair_steps = steps;
            self.log(&format!("{name} needs {steps} steps for a repair"));
        }
        is_injected
    }

    /// Like `serving_id`, but includes a member that is repairing its storage.
    fn running_id(&self, name: &str) -> Option<u64> {
        let set = self.sets.get(name)?;
        let id = self.stored_id(name)?;
        self.is_running(set).then_some(id)
    }

    fn is_running(&self, set: &StatefulSet) -> bool {
        set.replicas == 1
            && set.down_steps == 0
            && set.node_lost_at.is_none()
            && !self.has_bad_image(set)
    }

    fn has_bad_image(&self, set: &StatefulSet) -> bool {
        self.bad_generation
            .is_some_and(|bad| set.pod_hash.contains(&hash_prefix(bad)))
    }

    fn is_up(&self, id: u64) -> bool {
        let mut sets = self.sets.iter();
        sets.any(|(name, set)| self.serving_id(name) == Some(id) && self.can_reach_peers(id, set))
    }

    /// Whether the member and its peers accept each other's URL schemes. A member with certificates
    /// can dial http and https.
    fn can_reach_peers(&self, id: u64, set: &StatefulSet) -> bool {
        let is_tls = |listed: &ListedMember| listed.peer_urls[0].starts_with("https");
        let schemes = set.pod_hash.rsplit('-').next().unwrap();
        let accepts = |scheme| schemes.split('+').any(|accepted| accepted == scheme);
        let is_single_member = self.member_list.len() == 1
            || set.pod_hash.starts_with(FORCE_NEW_CLUSTER_TEMPLATE_PREFIX);
        let mut entries = self.member_list.iter().filter(|listed| listed.id == id);
        let is_reachable =
            entries.all(|entry| accepts(if is_tls(entry) { "https" } else { "http" }));
        is_single_member
            || (is_reachable && (accepts("https") || !self.member_list.iter().any(is_tls)))
    }

    pub fn voters(&self) -> Vec<u64> {
        self.member_list
            .iter()
            .filter(|m| !m.is_learner)
            .map(|m| m.id)
            .collect()
    }

    pub fn has_quorum(&self) -> bool {
        let voters = self.voters();
        let up = voters.iter().filter(|id| self.is_up(**id)).count();
        !voters.is_empty() && up >= quorum(voters.len())
    }

    /// Advances Kubernetes and the members by one tick.
    fn tick(&mut self) {
        self.now = self.now.checked_add(Duration::from_secs(10)).unwrap();

        let repairing = self.sets.keys().filter(|name| {
            self.volumes.get(*name).is_some_and(|v| v.repair_steps > 0)
                && self.running_id(name).is_some()
                && self.has_quorum()
        });
        for name in repairing.cloned().collect::<Vec<_>>() {
            let volume = self.volumes.get_mut(&name).unwrap();
            volume.repair_steps = volume.repair_steps.saturating_sub(1);
        }

        let mut forcing_new_cluster = Vec::new();
        for (name, set) in &mut self.sets {
            if set.down_steps > 0 && set.node_lost_at.is_none() {
                set.down_steps -= 1;
                if set.down_steps == 0 {
                    if set.pod_hash != set.hash {
                        set.pod_hash = set.hash.clone();
                        set.pod_created_at = self.now;
                    }
                    if set.force_new_cluster && set.replicas == 1 {
                        forcing_new_cluster.push(name.clone());
                    }
                }
            }
        }

        let starts: Vec<_> = self
            .sets
            .iter()
            .filter(|(_, set)| self.is_running(set))
            .map(|(name, set)| (name.clone(), set.start.clone()))
            .collect();
        for (name, start) in starts {
            let is_empty = self
                .volumes
                .get(&name)
                .is_some_and(|v| v.member_id.is_none());
            if is_empty {
                self.start_empty(&name, &start);
            }
        }

        for name in &forcing_new_cluster {
            let Some(id) = self.serving_id(name) else {
                continue;
            };
            let survivor = self.persisted.as_ref().and_then(|i| i.survivor.as_ref());
            assert_eq!(
                survivor,
                Some(name),
                "forced a new cluster without a recovery task"
            );
            self.member_list.retain(|listed| listed.id == id);
            self.member_list[0].is_learner = false;
        }

        if !self
            .leader
            .is_some_and(|id| self.is_up(id) && self.voters().contains(&id))
        {
            self.leader = self.voters().into_iter().find(|id| self.is_up(*id));
        }
        if !self.has_quorum() {
            self.leader = None;
        }
    }

    /// Adds an entry to the member list, and returns its ID.
    fn add_member(&mut self, name: &str, peer_url: String, is_learner: bool) -> u64 {
        let id = self.next_id;
        let name = name.to_owned();
        self.next_id += 1;
        self.member_list.push(ListedMember {
            id,
            name,
            peer_urls: vec![peer_url],
            is_learner,
        });
        id
    }

    /// Starts a server with an empty volume.
    fn start_empty(&mut self, name: &str, start: &StartMode) {
        let id = match start {
            StartMode::Bootstrap if self.former_seeds.iter().any(|seed| seed == name) => return,
            StartMode::Bootstrap => {
                self.bootstraps += 1;
                let peer_url = format!(
                    "{}://{}",
                    self.effective_spec().1.schemes()[0],
                    address(name)
                );
                self.member_list.clear();
                self.add_member(name, peer_url, false)
            }
            StartMode::Join(initial_cluster) => {
                let mut urls: Vec<_> = self
                    .member_list
                    .iter()
                    .map(|m| m.peer_urls[0].clone())
                    .collect();
                let mut initial_cluster: Vec<_> =
                    initial_cluster.iter().map(|(_, url)| url.clone()).collect();
                urls.sort();
                initial_cluster.sort();
                if urls != initial_cluster || !self.has_quorum() {
                    return;
                }

                let mut list = self.member_list.iter_mut();
                let Some(entry) = list.find(|m| m.peer_urls[0].ends_with(&address(name))) else {
                    return;
                };
                assert!(entry.name.is_empty(), "a member joined twice: {name}");
                entry.name = name.to_owned();
                entry.id
            }
            // The server exits, because it is configured to start only with existing data.
            StartMode::Run => return,
        };
        self.volumes.get_mut(name).unwrap().member_id = Some(id);
    }

    fn observe_member(&self, name: &str, has_quorum: bool) -> MemberObservation {
        let set = &self.sets[name];
        let id = self.serving_id(name);
        let is_listed = id.is_some_and(|id| self.member_list.iter().any(|m| m.id == id));
        let is_up = id.is_some_and(|id| self.is_up(id));
        let probe = match id {
            Some(id) if is_listed => Probe::Responded(ProbeResponse {
                member_id: id,
                cluster_id: 7,
                leader_id: if is_up { self.leader.unwrap_or(0) } else { 0 },
                is_learner: self.member_list.iter().any(|m| m.id == id && m.is_learner),
                ..ProbeResponse::default()
            }),
            _ => Probe::Failed("no response".into()),
        };
        let storage = match self.running_id(name) {
            Some(_) if id.is_none() => StorageState::Repairing("it is being repaired".into()),
            Some(_) => StorageState::Intact,
            None => StorageState::Unknown,
        };

        MemberObservation {
            storage,
            name: name.to_owned(),
            desired_replicas: set.replicas,
            template_hash: set.hash.clone(),
            template_applied_at: Some(set.template_applied_at),
            phase: set.phase,
            recorded_id: set.id,
            initial_cluster_for_new_member: set.initial_cluster_for_new_member.clone(),
            pod: (set.replicas == 1 || set.node_lost_at.is_some()).then(|| PodObservation {
                is_ready: is_listed && is_up && has_quorum,
                is_terminating: set.node_lost_at.is_some(),
                template_hash: set.pod_hash.clone(),
                node_unresponsive_since: set.node_lost_at,
                started_at: Some(set.pod_created_at),
                node: Some(format!("node-of-{name}")),
                ..PodObservation::default()
            }),
            claim: self.volumes.get(name).map(|_| ClaimObservation {
                requested_bytes: 10 << 30,
                capacity_bytes: 10 << 30,
                // An empty selector matches no node.
                node_affinity: self
                    .cordoned
                    .iter()
                    .any(|m| m == name)
                    .then(Default::default),
                ..ClaimObservation::default()
            }),
            probe,
            ..MemberObservation::default()
        }
    }

    pub fn observe(&mut self) -> Observation {
        self.next_name += 1;
        let has_quorum = self.has_quorum();
        let members = self
            .sets
            .keys()
            .map(|name| self.observe_member(name, has_quorum))
            .collect();
        Observation {
            cluster: "c".into(),
            namespace: "n".into(),
            persisted: self.persisted.clone(),
            members,
            nodes: vec![NodeObservation::default()],
            orphan_claims: self
                .volumes
                .iter()
                .filter(|(name, volume)| !volume.retired && !self.sets.contains_key(*name))
                .map(|(name, _)| name.clone())
                .collect(),
            member_list: has_quorum.then(|| self.member_list.clone()),
            desired_template_hash: self.effective_hash(),
            serialized_template: self.effective_hash(),
            serialized_spec: self.serialized_spec(),
            generation: i64::try_from(self.spec_generation()).unwrap(),
            rollback: self
                .is_rolled_back()
                .then(|| ("RolledBack".to_owned(), String::new())),
            desired_storage_bytes: 10 << 30,
            quota_bytes: 9 << 30,
            next_member_name: format!("c-{:05}", self.next_name),
            previous_status: self.status.clone(),
            restore: self.task.as_ref().and_then(|task| {
                let request = task.spec.restore_in_place.as_ref()?;
                let record = self.persisted.as_ref().and_then(|i| i.restore.as_ref());
                let has_started = record.is_some_and(|record| record.task == task.name);
                (!has_started).then(|| RestoreObservation {
                    task: task.name.clone(),
                    source: Ok(request
                        .source
                        .as_ref()
                        .unwrap()
                        .resolve(BackupStore::default())),
                    test_restore: self.test_restore.clone(),
                    claim_rejection: None,
                    safety_backup: self.safety_backup,
                })
            }),
            tasks: self
                .task
                .iter()
                .filter(|task| !is_finished(task))
                .cloned()
                .collect(),
            ..Observation::default()
        }
    }

    /// Applies an action as the members and Kubernetes would, and asserts the safety invariants.
    fn act(&mut self, observed: &Observation, action: &Action) {
        match action {
            Action::Wait(_) | Action::ApplySharedObjects | Action::SetFinalizer { .. } => {}

            Action::CreateState { seed } => {
                assert!(self.persisted.is_none() && self.bootstraps == 0);
                self.persisted = Some(PersistedState {
                    seed: seed.clone(),
                    ..PersistedState::default()
                });
            }
            Action::RecreateState { cluster_id } => {
                self.persisted = Some(PersistedState {
                    cluster_id: Some(*cluster_id),
                    ..PersistedState::default()
                });
            }
            Action::UpdateState(change) => self.change_state(observed, change),

            Action::CreateMember { name, start } => self.create(observed, name, start),
            Action::SetStartMode {
                name,
                start,
                member_id,
            } => {
                let set = self.sets.get_mut(name).unwrap();
                // The ConfigMap is written first.
                set.start = start.clone();
                set.force_new_cluster = false;
                if self.crashes_here() {
                    return;
                }
                let set = self.sets.get_mut(name).unwrap();
                if let StartMode::Join(initial_cluster) = start {
                    set.initial_cluster_for_new_member = initial_cluster.clone();
                } else {
                    set.phase = MemberPhase::Running;
                    set.id = *member_id;
                }
            }
            Action::Roll { name } => self.roll(observed, name),
            Action::Scale { name, replicas } => {
                let set = self.sets.get_mut(name).unwrap();
                set.replicas = *replicas;
                set.down_steps = 1;
            }
            Action::DeleteMember {
                name,
                deletes_claim,
            } => {
                self.assert_not_a_member(name, *deletes_claim);
                self.retire(name, *deletes_claim);
                if !self.crashes_here() {
                    self.sets.remove(name);
                }
            }
            Action::RetireClaim { name } => {
                self.assert_not_a_member(name, false);
                self.retire(name, false);
            }

            Action::AddLearner { peer_url, .. } => {
                let all_up = self.voters().iter().all(|id| self.is_up(*id));
                if self.has_quorum() && all_up {
                    assert!(
                        !self.member_list.iter().any(|m| m.is_learner),
                        "two learners"
                    );
                    self.add_member("", peer_url.clone(), true);
                }
            }
            Action::Promote { id, .. } => {
                if self.has_quorum() && self.is_up(*id) {
                    self.member_list
                        .iter_mut()
                        .find(|m| m.id == *id)
                        .unwrap()
                        .is_learner = false;
                }
            }
            Action::UpdatePeerUrl { id, peer_url, .. } => {
                if self.has_quorum() {
                    let mut list = self.member_list.iter_mut();
                    let listed = list.find(|listed| listed.id == *id).unwrap();
                    listed.peer_urls = vec![peer_url.clone()];
                }
            }
            Action::MoveLeader { to, .. } => {
                if self.is_up(*to) {
                    self.leader = Some(*to);
                }
            }
            Action::RemoveMember { id, .. } => self.remove(*id),

            Action::ForceNewCluster { name } => {
                let mut others = self.sets.iter().filter(|(other, _)| *other != name);
                let is_stopped = others.all(|(_, set)| set.replicas == 0);
                assert!(is_stopped, "other members could contact the new cluster");
                self.sets.get_mut(name).unwrap().phase = MemberPhase::Recovering;
                if self.crashes_here() {
                    return;
                }
                self.sets.get_mut(name).unwrap().force_new_cluster = true;
                if self.crashes_here() {
                    return;
                }
                let hash = force_new_cluster_hash(self.spec_generation().try_into().unwrap());
                let set = self.sets.get_mut(name).unwrap();
                set.hash = hash;
                set.template_applied_at = self.now;
                set.replicas = 1;
                set.down_steps = 2;
            }

            Action::Task { step, .. } => {
                let status = &mut self.task.as_mut().unwrap().status;
                status.phase = match step {
                    TaskStep::TestRestore => {
                        self.test_restore =
                            JobState::Succeeded(JobReport::Verify(VerifyReport::default()));
                        JobPhase::Running
                    }
                    TaskStep::SafetyBackup => {
                        self.safety_backup = Some(JobPhase::Succeeded);
                        JobPhase::Running
                    }
                    TaskStep::Begin => JobPhase::Running,
                    TaskStep::Finish { phase, .. } => *phase,
                    other => panic!("not modeled: {other:?}"),
                };
            }
            other => panic!("not modeled: {other:?}"),
        }
    }

    fn change_state(&mut self, observed: &Observation, change: &StateUpdate) {
        if matches!(change, StateUpdate::Rebootstrap(_)) {
            assert!(self.sets.is_empty(), "old members still exist");
        }
        let persisted = self.persisted.take().unwrap();
        if matches!(change, StateUpdate::RecordClusterId(_)) {
            assert!(persisted.cluster_id.is_none());
        }
        if matches!(change, StateUpdate::BadTemplate(_)) {
            self.bad_hash.clone_from(&observed.serialized_template);
        }
        if matches!(change, StateUpdate::ReplaceSeed(_)) {
            assert!(
                persisted.cluster_id.is_none() && self.member_list.len() <= 1,
                "replaced a cluster"
            );
            self.bootstraps -= u32::from(self.stored_id(&persisted.seed).is_some());
            self.member_list.clear();
            self.former_seeds.push(persisted.seed.clone());
        }
        self.persisted = Some(change_state(persisted, change, observed, self.now));
    }

    fn create(&mut self, observed: &Observation, name: &str, start: &StartMode) {
        if *start == StartMode::Bootstrap {
            assert!(!self.is_bootstrapped(), "bootstrapped twice");
        }

        // The first call writes the ConfigMap, which has no effect without a StatefulSet.
        if self.crashes_here() {
            return;
        }
        if *start != StartMode::Run {
            self.volumes.entry(name.to_owned()).or_default();
            if self.crashes_here() {
                return;
            }
        }

        let phase = match start {
            StartMode::Bootstrap => MemberPhase::Bootstrapping,
            StartMode::Join(_) => MemberPhase::Joining,
            StartMode::Run => MemberPhase::Running,
        };
        let persisted = self.persisted.as_ref();
        let is_restoring = persisted.is_some_and(|persisted| persisted.restore.is_some());
        let prefix = if is_restoring && *start == StartMode::Bootstrap {
            names::RESTORING_HASH_PREFIX
        } else {
            ""
        };

        self.sets.insert(
            name.to_owned(),
            StatefulSet {
                replicas: 1,
                hash: format!("{prefix}{}", observed.desired_template_hash),
                pod_hash: String::new(),
                phase,
                id: None,
                initial_cluster_for_new_member: match start {
                    StartMode::Join(initial_cluster) => initial_cluster.clone(),
                    _ => Vec::new(),
                },
                start: start.clone(),
                force_new_cluster: false,
                down_steps: 2,
                node_lost_at: None,
                template_applied_at: self.now,
                pod_created_at: self.now,
            },
        );
    }

    fn roll(&mut self, observed: &Observation, name: &str) {
        assert!(
            !self.is_repairing(name) || !self.has_quorum(),
            "{name} was restarted during its repair"
        );
        if let Some(id) = self.serving_id(name)
            && self.has_quorum()
            && self.voters().contains(&id)
        {
            let voters = self.voters();
            let others_up = voters
                .iter()
                .filter(|v| **v != id && self.is_up(**v))
                .count();
            let other_pods_current = self
                .sets
                .iter()
                .all(|(other, set)| other == name || set.hash == set.pod_hash);
            assert!(
                voters.len() == 1 || others_up >= quorum(voters.len()),
                "a restart broke the quorum"
            );
            assert!(other_pods_current, "two members restart at once");
        }
        let set = self.sets.get_mut(name).unwrap();
        set.hash = observed.desired_template_hash.clone();
        set.down_steps = 3;
        set.template_applied_at = self.now;
    }

    fn remove(&mut self, id: u64) {
        if !self.has_quorum() {
            return;
        }
        let is_voter = self.voters().contains(&id);
        if is_voter {
            // If there are surplus voters, the corrupt one may be removed.
            let is_surplus = self.voters().len() > usize::try_from(self.spec.replicas).unwrap();
            for name in self.sets.keys().filter(|name| self.is_repairing(name)) {
                assert!(
                    is_surplus && self.running_id(name) == Some(id),
                    "a voter was removed during the repair of {name}"
                );
            }
            let voters = self.voters();
            let up = voters
                .iter()
                .filter(|v| **v != id && self.is_up(**v))
                .count();
            assert!(
                voters.len() > 1 && up >= quorum(voters.len() - 1),
                "a removal broke the quorum"
            );
        }
        self.member_list.retain(|m| m.id != id);
    }

    /// Asserts that the volume does not belong to a current member. Quorum recovery and in-place
    /// restores may retire a current member's volume (mark it as unused), but never delete it.
    fn assert_not_a_member(&self, name: &str, deletes_claim: bool) {
        let persisted = self.persisted.as_ref().unwrap();
        let survivor = persisted.survivor.clone();
        let is_restoring = persisted
            .restore
            .as_ref()
            .is_some_and(|r| r.is_retiring_members);
        if (is_restoring || survivor.is_some_and(|survivor| survivor != name)) && !deletes_claim {
            return;
        }
        let Some(id) = self.stored_id(name) else {
            return;
        };
        assert!(
            !self.member_list.iter().any(|m| m.id == id),
            "the volume of current member {name} was released"
        );
    }

    fn retire(&mut self, name: &str, deletes_claim: bool) {
        if deletes_claim {
            self.volumes.remove(name);
        } else if let Some(volume) = self.volumes.get_mut(name) {
            volume.retired = true;
        }
    }

    /// Deletes or wipes a member's volume, unless that could lose the quorum permanently.
    pub fn lose_volume(&mut self, name: &str, wipe_only: bool) -> bool {
        if !self.has_quorum_without(name) {
            return false;
        }
        if wipe_only {
            self.volumes.get_mut(name).unwrap().member_id = None;
            self.log(&format!("volume of {name} wiped"));
        } else {
            self.volumes.remove(name);
            self.log(&format!("volume of {name} lost"));
        }
        true
    }

    /// Simulates the user correcting a bad image in the spec.
    pub fn fix_template(&mut self) {
        if self.bad_generation.take().is_some() {
            self.generation += 1;
            self.log("the template is corrected");
        }
    }

    /// Simulates a rebuild of the Kubernetes control plane.
    pub fn delete_all_but_volumes(&mut self) {
        self.persisted = None;
        self.sets.clear();
        self.status = ClusterStatus::default();
        self.log("only the volumes are left");
    }

    pub fn delete_stateful_set(&mut self, name: &str) {
        self.sets.remove(name);
        self.log(&format!("StatefulSet of {name} deleted"));
    }

    /// Takes down a member's node, and with it the member's data. The first member is exempt once
    /// the operator has seen it serve, until it has peers.
    pub fn lose_node(&mut self, name: &str) -> bool {
        let has_data = self.stored_id(name).is_some();
        let is_lost = if self.is_bootstrapped() {
            !has_data || self.has_quorum_without(name)
        } else {
            self.sets[name].phase == MemberPhase::Bootstrapping
        };
        if is_lost {
            self.sets.get_mut(name).unwrap().node_lost_at = Some(self.now);
            self.log(&format!("node of {name} lost"));
        }
        is_lost
    }

    pub fn recover_node(&mut self, name: &str) {
        let set = self.sets.get_mut(name).unwrap();
        if set.node_lost_at.take().is_some() {
            set.down_steps = 2;
            self.log(&format!("node of {name} is back"));
        }
    }

    /// Whether the other voters with intact data still form a quorum.
    pub fn has_quorum_without(&self, name: &str) -> bool {
        let Some(id) = self.stored_id(name) else {
            return false;
        };
        let voters = self.voters();
        let intact_voters = voters
            .iter()
            .filter(|v| **v != id)
            .filter(|v| {
                self.volumes.iter().any(|(name, volume)| {
                    let is_lost = self
                        .sets
                        .get(name)
                        .is_some_and(|set| set.node_lost_at.is_some());
                    volume.member_id == Some(**v) && !is_lost && volume.repair_steps == 0
                })
            })
            .count();
        self.is_bootstrapped() && intact_voters >= quorum(voters.len())
    }

    pub fn step(&mut self) -> Action {
        self.tick();
        let observed = self.observe();
        self.spec.tls.peer.mode = self.effective_spec().1;
        let decision = decide(&self.spec, &observed, self.now);
        self.log(&format!("{:?} {}", decision.action, decision.why));
        self.status = decision.status.clone();
        self.assert_conditions_are_true();
        self.act(&observed, &decision.action);
        assert!(
            self.bootstraps <= 1 + self.restores,
            "bootstrapped too many times"
        );
        // An injected crash applies to this step only.
        self.crash_after = None;
        decision.action
    }

    /// Asserts that whatever the status calls healthy is healthy in the model.
    fn assert_conditions_are_true(&self) {
        let voters = self.voters();
        let is_complete = || {
            i32::try_from(voters.len()) == Ok(self.spec.replicas)
                && voters.iter().all(|id| self.is_up(*id))
        };
        let is_updated = || {
            self.sets
                .values()
                .all(|set| set.hash == self.effective_hash())
        };
        let running = || {
            self.sets
                .keys()
                .filter(|name| self.running_id(name).is_some())
        };

        for condition in self
            .status
            .conditions
            .iter()
            .filter(|it| it.status == "True")
        {
            let is_true = match condition.type_.as_str() {
                "Available" => self.is_bootstrapped() && self.has_quorum(),
                "AllMembersReady" => is_complete(),
                "AllMembersUpdated" => !self.sets.is_empty() && is_updated(),
                "ClusterIDConsistent" => running().next().is_some(),
                "StorageHealthy" => {
                    running().next().is_some()
                        && running().all(|name| self.volumes[name].repair_steps == 0)
                }
                "BackupHealthy" => false,
                // The members still match the spec while a new operator changes their template.
                "Ready" => {
                    self.is_bootstrapped()
                        && is_complete()
                        && (is_updated() || self.last_good_spec() == Some(self.effective_spec()))
                }
                _ => true,
            };
            assert!(is_true, "{condition:?}");
        }
    }

    /// Whether the operator crashes here, between two calls of an action.
    fn crashes_here(&mut self) -> bool {
        let should_crash = self.crash_after == Some(0);
        self.crash_after = self.crash_after.and_then(|calls| calls.checked_sub(1));
        self.operator_crashes += u32::from(should_crash);
        should_crash
    }

    /// Whether the next action makes enough calls for `crash_after = Some(calls)` to crash the
    /// operator.
    pub fn can_crash_after(&self, calls: u32) -> bool {
        let mut copy = self.clone();
        copy.crash_after = Some(calls);
        copy.step();
        copy.operator_crashes > self.operator_crashes
    }

    /// Steps without faults, and asserts that the desired state is reached and stable.
    pub fn converge(&mut self) {
        let mut idle_steps = 0;
        for _ in 0..CONVERGENCE_STEPS {
            idle_steps = if self.step_and_check_idle() {
                idle_steps + 1
            } else {
                0
            };
            if idle_steps == IDLE_STEPS {
                break;
            }
        }

        let observed = self.observe();
        assert_eq!(
            classify(&observed),
            ClusterHealth::Healthy,
            "the cluster did not converge"
        );
        let desired = usize::try_from(self.spec.replicas).unwrap();
        assert_eq!(self.voters().len(), desired, "wrong number of voters");
        assert_eq!(self.member_list.len(), desired);
        assert_eq!(self.sets.len(), desired);
        assert!(
            self.sets
                .values()
                .all(|set| set.hash == self.effective_hash())
        );
        assert!(self.is_rolled_back() || self.effective_spec().1 == self.tls);
        assert!(
            self.task.as_ref().is_none_or(is_finished),
            "the task has not finished"
        );
    }

    /// Takes one step and returns whether the operator was idle and the cluster healthy. Idleness
    /// alone is not enough: the operator also waits while a member is down, until
    /// `unhealthyAfter` expires.
    pub fn step_and_check_idle(&mut self) -> bool {
        let action = self.step();
        let is_idle =
            matches!(action, Action::Wait(interval) if interval >= Duration::from_secs(30));
        is_idle && classify(&self.observe()) == ClusterHealth::Healthy
    }

    /// Deletes the volumes of all voters but one, and creates a `recoverQuorum` task for that
    /// survivor. Returns false if no voter has data.
    pub fn lose_quorum(&mut self) -> bool {
        let voters = self.voters();
        let is_voter = |name: &&String| self.stored_id(name).is_some_and(|id| voters.contains(&id));
        let mut names = self
            .sets
            .keys()
            .filter(is_voter)
            .cloned()
            .collect::<Vec<_>>()
            .into_iter();
        let Some(survivor) = names.next() else {
            return false;
        };

        // Before recovering the quorum, the user deletes the lost nodes and thus their Pods.
        for set in self.sets.values_mut() {
            set.node_lost_at = None;
        }
        for other in names {
            self.volumes.remove(&other);
            self.log(&format!("volume of {other} lost"));
        }

        let request = RecoverQuorumTask {
            accept_data_loss: "7".into(),
            survivor: survivor.clone(),
        };
        let spec = TaskSpec {
            recover_quorum: Some(request),
            ..TaskSpec::default()
        };
        self.task = Some(TaskObservation {
            name: "recover".into(),
            spec,
            ..Default::default()
        });
        self.log(&format!("quorum recovery from {survivor} requested"));
        true
    }

    /// Requests an in-place restore, optionally after losing all volumes. Returns false if there is
    /// no cluster yet.
    pub fn restore_in_place(&mut self, lose_all_volumes: bool) -> bool {
        if !self.is_bootstrapped() {
            return false;
        }

        // The user has deleted the lost nodes and thus their Pods.
        for set in self.sets.values_mut() {
            set.node_lost_at = None;
        }
        if lose_all_volumes {
            self.volumes.clear();
        }

        self.restores += 1;
        let request = RestoreInPlaceTask {
            accept_data_loss: "7".into(),
            source: Some(RestoreSourceSpec {
                artifact: Some("a".into()),
                ..Default::default()
            }),
            safety_backup: true,
            ..RestoreInPlaceTask::default()
        };
        let spec = TaskSpec {
            restore_in_place: Some(request),
            ..TaskSpec::default()
        };
        self.task = Some(TaskObservation {
            name: "restore".into(),
            spec,
            ..Default::default()
        });
        self.log("in-place restore requested");
        true
    }
}

fn hash_prefix(generation: u64) -> String {
    format!("hash-{generation}-")
}

pub fn is_finished(task: &TaskObservation) -> bool {
    !matches!(task.status.phase, JobPhase::Pending | JobPhase::Running)
}

fn address(name: &str) -> String {
    format!("{name}-0.c-peer.n.svc:2380")
}
