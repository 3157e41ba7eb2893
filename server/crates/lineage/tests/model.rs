//! Runs random histories of writes, backups, restores, drills, losses and empty replacements
//! against the code that chooses what to restore.
//!
//! The model knows what the store does not: which clusters belong together, which are running, and
//! what each file contains. `SEED=N` replays one history.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use metastore_lineage::{Catalog, Line, Refusal, Restore, Source, State, first_revision};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const HISTORIES: u64 = 150;
const STEPS: usize = 40;
const START_MS: i64 = 1_800_000_000_000;

/// Identifies the keys of a cluster: the number of the last write, or 0 if there was none.
type Content = u32;

/// A cluster as its users see it, through all of its losses and restores.
#[derive(Debug, Default)]
struct Cluster {
    /// Its incarnations, oldest first.
    ids: Vec<String>,
    is_running: bool,
    has_archive: bool,
    clock_skew_ms: i64,
    revision: i64,
    content: Content,
    /// The content with which the current incarnation began.
    first_content: Content,
    /// What a recovery must bring back. `None` while the store has no data of this cluster's own.
    stored: Option<Content>,
    /// The name of its line that a user has put into Git.
    line_in_git: Option<String>,
    /// Whether a drill began while an incarnation had stored no write. The store cannot tell which
    /// of the two is the drill, so the user may have to choose again.
    has_rival: bool,
}

struct World {
    random: StdRng,
    catalog: Catalog,
    /// Every state that has ever been in the store, with its content and its cluster.
    contents: Vec<(State, Content, usize)>,
    clusters: Vec<Cluster>,
    writes: Content,
    highest_served: i64,
    incarnations: u32,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            random: StdRng::seed_from_u64(seed),
            catalog: Catalog {
                now_ms: START_MS,
                ..Catalog::default()
            },
            contents: Vec::new(),
            clusters: Vec::new(),
            writes: 0,
            highest_served: 0,
            incarnations: 0,
        };
        world.start_empty();
        world
    }

    /// A plain history has no drills and no empty replacements.
    fn step(&mut self, is_plain: bool) {
        self.wait();
        let index = self.random.random_range(0..self.clusters.len());
        let is_running = self.clusters[index].is_running;
        let choice = self.random.random_range(0..if is_plain { 10 } else { 13 });
        match (is_running, choice) {
            (true, 0..4) => self.write(index),
            (true, 4..6) => self.back_up(index),
            (true, 6) => self.restore_in_place(index),
            (true, 7..9) => self.clusters[index].is_running = false,
            (true, 9) => self.delete_replaced_files(index),
            (true, 10..12) => self.drill(index),
            (false, 0..8) => self.recover(index),
            (false, 8..10) => self.recover_by_name(index),
            _ => self.start_empty(),
        }
        self.check();
    }

    fn wait(&mut self) {
        self.catalog.now_ms += self.random.random_range(5_000..200_000);
        for index in 0..self.clusters.len() {
            if self.clusters[index].is_running && self.random.random_bool(0.5) {
                self.archive(index);
            }
        }
    }

    fn check(&mut self) {
        let stored: Vec<_> = self.clusters.iter().filter_map(|it| it.stored).collect();
        match (self.catalog.choose(None), stored.as_slice()) {
            (Ok(None), []) => {}
            (Ok(Some(line)), []) => assert_eq!(self.content_of(&line.state), 0),
            (Ok(Some(line)), [content]) => assert_eq!(self.content_of(&line.state), *content),
            (Err(Refusal::SeveralLines(lines)), [_, _, ..]) => {
                let listed = lines.iter().map(|line| self.content_of(&line.state));
                let (mut listed, mut stored) = (listed.collect::<Vec<_>>(), stored);
                listed.sort_unstable();
                stored.sort_unstable();
                assert_eq!(listed, stored);
            }
            (choice, _) => panic!("{choice:?}, but the clusters are {:#?}", self.clusters),
        }

        for index in 0..self.clusters.len() {
            if let Some(line) = self.line(index) {
                let stored = self.clusters[index].stored;
                assert_eq!(Some(self.content_of(&line.state)), stored);
            }
        }
    }

    /// Returns the line that a cluster's manifest leads to.
    fn line(&mut self, index: usize) -> Option<Line> {
        let cluster = &mut self.clusters[index];
        cluster.stored?;
        let id = cluster.ids.last().unwrap();
        let name = cluster.line_in_git.get_or_insert_with(|| id.clone());
        if let Err(Refusal::SeveralLines(lines)) = self.catalog.choose(Some(name)) {
            assert!(cluster.has_rival, "{lines:?}");
            let own = lines.iter().find(|line| line.members().any(|it| it == id));
            name.clone_from(&own.unwrap().name);
        }
        Some(self.catalog.choose(Some(name)).unwrap().unwrap())
    }

    fn content_of(&self, state: &State) -> Content {
        self.contents.iter().find(|it| it.0 == *state).unwrap().1
    }

    fn start_empty(&mut self) {
        self.clusters.push(Cluster::default());
        self.start(self.clusters.len() - 1, 1, 0);
    }

    fn start(&mut self, index: usize, revision: i64, content: Content) -> String {
        self.incarnations += 1;
        let id = format!("{:x}", self.random.random::<u64>());
        let cluster = &mut self.clusters[index];
        cluster.ids.push(id.clone());
        cluster.is_running = true;
        cluster.has_archive = self.random.random_bool(0.5);
        cluster.clock_skew_ms = self.random.random_range(-2000..2000);
        cluster.revision = revision;
        (cluster.content, cluster.first_content) = (content, content);
        self.highest_served = self.highest_served.max(revision);
        id
    }

    fn write(&mut self, index: usize) {
        self.writes += 1;
        let cluster = &mut self.clusters[index];
        cluster.content = self.writes;
        cluster.revision += self.random.random_range(1..100_000);
        self.highest_served = self.highest_served.max(cluster.revision);
    }

    fn back_up(&mut self, index: usize) {
        self.store(index, Source::Backup(self.contents.len().to_string()));
    }

    fn archive(&mut self, index: usize) {
        let cluster = &self.clusters[index];
        if !cluster.has_archive {
            return;
        }
        let id = cluster.ids.last().unwrap();
        let is_own = |it: &State| it.incarnation == *id && !matches!(it.source, Source::Backup(_));
        self.catalog.states.retain(|state| !is_own(state));
        let (directory, timeline) = (String::new(), self.incarnations);
        let source = Source::Archive {
            directory,
            timeline,
        };
        self.store(index, source);
    }

    fn store(&mut self, index: usize, source: Source) {
        let cluster = &mut self.clusters[index];
        let state = State {
            incarnation: cluster.ids.last().unwrap().clone(),
            time_ms: self.catalog.now_ms + cluster.clock_skew_ms,
            revision: cluster.revision,
            bytes: 0,
            source,
        };
        if cluster.content != cluster.first_content {
            cluster.stored = Some(cluster.content);
        }
        self.contents.push((state.clone(), cluster.content, index));
        self.catalog.states.push(state);
    }

    /// Picks any state that a cluster has ever stored.
    fn old_state(&mut self, index: usize) -> Option<State> {
        let own: Vec<_> = self.contents.iter().filter(|it| it.2 == index).collect();
        Some(own.choose(&mut self.random)?.0.clone())
    }

    fn restore(&mut self, index: usize, state: &State, line: Option<&Line>, stopped: Option<&str>) {
        let revision = first_revision(self.catalog.now_ms, self.catalog.known_revisions());
        assert!(revision > self.highest_served && revision < 10_i64.pow(14));

        let id = &self.start(index, revision, self.content_of(state));
        let record = self.catalog.record(Restore {
            id,
            revision,
            state,
            line,
            stopped,
        });
        self.catalog.records.push(record);
    }

    fn restore_in_place(&mut self, index: usize) {
        let Some(state) = self.old_state(index) else {
            return;
        };
        if self.random.random_bool(0.5) {
            self.back_up(index);
        }
        self.wait();
        let stopped = self.clusters[index].ids.last().cloned();
        self.restore(index, &state, None, stopped.as_deref());
        self.clusters[index].stored = Some(self.content_of(&state));
    }

    fn recover(&mut self, index: usize) {
        match self.line(index) {
            Some(line) => self.restore(index, &line.state, Some(&line), None),
            None => drop(self.start(index, 1, 0)),
        }
    }

    /// The first stored write tells the store that this was no drill.
    fn recover_by_name(&mut self, index: usize) {
        if let Some(line) = self.line(index) {
            let own = self.old_state(index).filter(|state| {
                self.catalog.choose(Some(&state.incarnation)) == Ok(Some(line.clone()))
            });
            self.restore(index, &own.unwrap_or(line.state), None, None);
            self.write(index);
            self.back_up(index);
        }
    }

    /// Restores a copy under the same name, while the original goes on.
    fn drill(&mut self, original: usize) {
        let Some(line) = self.line(original) else {
            return;
        };
        if self.random.random_bool(0.3) {
            // With read-only credentials, the copy leaves no trace.
            let revision = first_revision(self.catalog.now_ms, self.catalog.known_revisions());
            assert!(revision > self.highest_served);
            self.highest_served = revision + 100_000;
            return;
        }
        self.clusters[original].has_rival |= !line.idle_successors.is_empty();
        self.clusters.push(Cluster::default());
        self.restore(self.clusters.len() - 1, &line.state, Some(&line), None);
        self.wait();
        self.back_up(original);
    }

    /// As retention does, or a user who cleans up.
    fn delete_replaced_files(&mut self, index: usize) {
        let id = self.clusters[index].ids.last().unwrap();
        if self.catalog.newest_state(id).is_some() {
            let ancestors = self.catalog.ancestors(id).into_iter().map(str::to_owned);
            let ancestors: Vec<_> = ancestors.collect();
            assert!(
                ancestors
                    .iter()
                    .all(|it| self.clusters[index].ids.contains(it))
            );
            (self.catalog.states).retain(|state| !ancestors.contains(&state.incarnation));
        }
    }
}

fn run_histories(is_plain: bool) {
    let seed = std::env::var("SEED").ok().map(|it| it.parse().unwrap());
    for seed in seed.map_or(0..HISTORIES, |seed| seed..seed + 1) {
        println!("SEED={seed}");
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step(is_plain);
            assert!(!is_plain || world.catalog.choose(None).is_ok());
        }
    }
}

#[test]
fn losses_and_recoveries_always_restore_the_newest_stored_state() {
    run_histories(true);
}

#[test]
fn drills_and_empty_replacements_give_the_right_state_or_a_refusal() {
    run_histories(false);
}
