//! Compares the verdict of `recover` with the truth, for sets of real data directories.

use std::process::Command;

use metastore_proto::etcdserverpb::MemberRemoveRequest;
use rand::seq::{IndexedRandom, SliceRandom};

use super::*;
use crate::snapshot::{run, run_json};
use crate::support::{member_id, retry};

/// The logs are short, so that those of two directories rarely overlap.
const FLAGS: &[&str] = &[
    "--snapshot-count=8",
    "--snapshot-catchup-entries=2",
    "--election-timeout=500",
    "--heartbeat-interval=50",
    "--strict-reconfig-check=false",
];

/// A copy of a data directory.
#[derive(Debug)]
struct Specimen {
    path: PathBuf,
    /// How many restores came before it.
    history: usize,
    member: usize,
    /// Whether the member never ran again.
    is_final: bool,
    is_damaged: bool,
    /// A revision that was acknowledged, and that the member had.
    revision: i64,
}

/// A cluster that leaves copies of its directories behind. Each write creates one key.
struct Lab {
    cluster: Cluster,
    dir: TestDir,
    specimens: Vec<Specimen>,
    /// The last acknowledged revision of each history.
    acknowledged: Vec<i64>,
}

impl Lab {
    async fn start(size: usize) -> Self {
        Self {
            cluster: Cluster::start_with(Binary::MetaStore, size, FLAGS).await,
            dir: TestDir::new(),
            specimens: Vec::new(),
            acknowledged: vec![1],
        }
    }

    /// Writes through member 0, which always runs.
    async fn write(&mut self, count: usize) {
        let client = self.cluster.members[0].client();
        for _ in 0..count {
            let put = || client.put(rand::random::<u64>().to_string(), value(0, 100));
            *self.acknowledged.last_mut().unwrap() = retry("a put", TIMEOUT, put).await;
        }
    }

    /// Kills a member that is up to date, and copies its directory.
    async fn keep(&mut self, member: usize, is_final: bool) {
        let client = self.cluster.members[member].client();
        retry("a read", TIMEOUT, || client.get("any")).await;
        self.cluster.members[member].kill();
        self.copy(member, is_final);
    }

    fn copy(&mut self, member: usize, is_final: bool) -> &mut Specimen {
        let path = self.dir.path(&self.specimens.len().to_string());
        let mut copy = Command::new("cp");
        copy.args(["-aT", "--sparse=always"])
            .args([self.cluster.members[member].data_dir(), &path]);
        assert!(copy.status().unwrap().success());

        self.specimens.push(Specimen {
            path,
            history: self.acknowledged.len() - 1,
            member,
            is_final,
            is_damaged: false,
            revision: *self.acknowledged.last().unwrap(),
        });
        self.specimens.last_mut().unwrap()
    }

    /// Stops all running members at once, and copies their directories.
    async fn keep_all(&mut self, is_final: bool) -> Vec<usize> {
        let members = &mut self.cluster.members;
        let running: Vec<_> = (0..members.len())
            .filter(|at| members[*at].process_id().is_some())
            .collect();
        for &member in &running {
            let client = members[member].client();
            retry("a read", TIMEOUT, || client.get("any")).await;
        }
        members.iter_mut().for_each(Member::kill);

        for &member in &running {
            self.copy(member, is_final);
        }
        running
    }

    async fn restart(&mut self, members: &[usize]) {
        for &member in members {
            self.cluster.members[member].respawn();
        }
        for &member in members {
            self.cluster.members[member].wait_for_ready_log().await;
        }
    }

    fn save(&self) {
        let endpoints = format!("--endpoints={}", self.cluster.members[0].endpoint());
        let file = self.dir.path("backup.db");
        run(
            &metastore_tests::binaries::metastorectl(),
            &[&endpoints, "snapshot", "save", to_str(&file)],
        );
    }

    /// Restores the backup with the flags of the stopped members, which gives them the same IDs.
    async fn restore(&mut self, extra_flags: &[&str]) {
        let file = self.dir.path("backup.db");
        for member in &self.cluster.members {
            fs::remove_dir_all(member.data_dir()).unwrap();
            let mut flags = member.builder().command_line();
            let names = [
                "--name=",
                "--data-dir=",
                "--initial-cluster=",
                "--initial-cluster-token=",
                "--initial-advertise",
            ];
            flags.retain(|flag| names.iter().any(|name| flag.starts_with(name)));

            let mut arguments = vec!["snapshot", "restore", to_str(&file)];
            arguments.extend(flags.iter().map(String::as_str));
            arguments.extend(extra_flags);
            run(&metastoreutl(), &arguments);
        }
        self.acknowledged.push(0);
        self.cluster.restart_all().await;
    }

    /// Leaves old copies, perhaps a lagging or a removed member, and the final directories, some of
    /// them also with damage.
    async fn live(&mut self, random: &mut StdRng) {
        self.write(random.random_range(1..20)).await;
        let running = self.keep_all(false).await;
        self.restart(&running).await;
        self.write(random.random_range(1..20)).await;

        let last = running.len() - 1;
        if last >= 1 && random.random() {
            let request = MemberRemoveRequest {
                id: member_id(&self.cluster.members[last]).await,
            };
            // With two members, the other one can no longer remove a member that is down.
            if last >= 2 {
                self.keep(last, true).await;
            }
            let cluster = self.cluster.members[0].client().cluster;
            retry("the removal", TIMEOUT, || async {
                match cluster.clone().member_remove(request).await {
                    Err(status) if status.code() != tonic::Code::NotFound => Err(status),
                    _ => Ok(()),
                }
            })
            .await;
            if last == 1 {
                self.cluster.members[last].kill();
                self.copy(last, true).revision = 0;
            }
        } else if last >= 2 {
            self.keep(last, true).await;
        }
        self.write(random.random_range(1..20)).await;

        for member in self.keep_all(true).await {
            let specimen = self.copy(member, true);
            specimen.is_damaged = true;
            let parts: [&[&str]; 4] = [
                &["raft"],
                &["raft", "store", "snapshot"],
                &["store", "snapshot"],
                &["raft/end"],
            ];
            for part in *parts.choose(random).unwrap() {
                let path = specimen.path.join("member").join(part);
                fs::remove_dir_all(&path)
                    .or_else(|_| fs::remove_file(&path))
                    .unwrap();
            }
        }
    }

    /// Returns whether the verdict is `complete`, after checking it.
    fn check(&self, specimens: &[&Specimen]) -> bool {
        let run = recover(&specimens.iter().map(|it| &*it.path).collect::<Vec<_>>());
        let context = format!("{specimens:#?}\n{}", run.output.combined());
        let history = specimens[0].history;
        let is_mixed = specimens.iter().any(|it| it.history != history);
        assert!(
            is_mixed || !context.contains("different histories"),
            "{context}"
        );
        assert!(!context.contains("panicked"), "{context}");
        if !run.output.stdout.contains(COMPLETE) {
            return false;
        }
        assert!(!is_mixed, "{context}");

        // Nothing tells an old copy from the directory of a member that has stopped at that time.
        let has_final = |it: &&Specimen| {
            specimens
                .iter()
                .any(|other| other.member == it.member && other.is_final)
        };
        let needed = if specimens.iter().all(has_final) {
            self.acknowledged[history]
        } else {
            specimens.iter().map(|it| it.revision).max().unwrap()
        };
        let status = run_json(
            &metastoreutl(),
            &["snapshot", "status", "-w", "json", to_str(&run.file)],
        );
        assert!(
            status["totalKey"].as_i64().unwrap() >= needed - 1,
            "{needed}: {context}"
        );
        true
    }

    fn select(&self, is_included: impl Fn(&Specimen) -> bool) -> Vec<&Specimen> {
        self.specimens.iter().filter(|it| is_included(it)).collect()
    }
}

/// The old directory has the higher term, and a log that begins after the others end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_directories_do_not_pass_for_current_ones() {
    with_test_timeout(async {
        let mut lab = Lab::start(3).await;
        lab.write(1).await;
        lab.save();
        for _ in 0..3 {
            let running = lab.keep_all(false).await;
            lab.restart(&running).await;
        }
        lab.write(40).await;
        // The first segment, which also holds purged entries, has 4 MiB.
        let client = lab.cluster.members[0].client();
        for number in 0..5 {
            client
                .put(format!("large{number}"), vec![0; 1 << 20])
                .await
                .unwrap();
        }
        lab.write(20).await;
        lab.keep_all(true).await;

        lab.restore(&[]).await;
        lab.write(5).await;
        lab.keep(2, false).await;
        lab.restart(&[2]).await;
        lab.keep(1, false).await;
        lab.restart(&[1]).await;
        // A snapshot proves that entries after the old copies were committed.
        let copied = lab.cluster.members[0]
            .client()
            .status()
            .await
            .unwrap()
            .raft_index;
        let snapshots = lab.cluster.members[0].data_dir().join("member/snapshot");
        let is_later = |entry: std::io::Result<fs::DirEntry>| {
            let name = entry.unwrap().file_name();
            name.to_string_lossy()
                .parse()
                .is_ok_and(|index: u64| index > copied)
        };
        while !fs::read_dir(&snapshots).unwrap().any(is_later) {
            lab.write(10).await;
        }
        lab.keep_all(true).await;

        let across_the_restore =
            lab.select(|it| it.is_final && (it.member == 2) == (it.history == 0));
        let paths: Vec<_> = across_the_restore.iter().map(|it| &*it.path).collect();
        recover(&paths).assert_fails("different histories");

        assert!(lab.check(&lab.select(|it| it.history == 1)));
        let two_old_copies = lab.select(|it| it.history == 1 && it.is_final == (it.member == 0));
        assert!(!lab.check(&two_old_copies));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn complete_is_true_for_any_set_of_directories() {
    for seed in metastore_tests::seeds(2) {
        with_test_timeout(async {
            let random = &mut StdRng::seed_from_u64(seed);
            let mut lab = Lab::start(1 + (seed % 5) as usize).await;
            lab.write(1).await;
            lab.save();
            lab.live(random).await;
            lab.restore(&[]).await;
            lab.live(random).await;

            for history in 0..2 {
                let intact =
                    lab.select(|it| it.history == history && it.is_final && !it.is_damaged);
                assert!(lab.check(&intact), "{intact:#?}");
            }
            for round in 0..12 {
                let mut specimens = lab.select(|it| round % 3 == 2 || it.history == round % 3);
                specimens.shuffle(random);
                specimens.truncate(random.random_range(1..=lab.cluster.members.len() + 1));
                lab.check(&specimens);
            }
        })
        .await;
    }
}

/// The revision overflows. No client can get there: it takes a restore.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_panics_on_every_member_costs_no_acknowledged_write() {
    with_test_timeout(async {
        let mut lab = Lab::start(3).await;
        lab.write(1).await;
        lab.save();
        lab.cluster.members.iter_mut().for_each(Member::kill);
        lab.restore(&[
            &format!("--bump-revision={}", i64::MAX - 3),
            "--mark-compacted",
        ])
        .await;

        let members = &mut lab.cluster.members;
        assert_eq!(
            members[0].client().put("last", "write").await.unwrap(),
            i64::MAX
        );
        members[0].client().put("fatal", "write").await.unwrap_err();
        members.iter_mut().for_each(Member::kill);

        members.iter_mut().for_each(Member::respawn);
        eventually("a member fails again", TIMEOUT, || async {
            let has_failed =
                |member: &Member| member.log().contains("panicked, which is a bug. If");
            ensure(members.iter().any(has_failed), "none")
        })
        .await;
        members.iter_mut().for_each(Member::kill);

        let run = recover(&members.iter().map(Member::data_dir).collect::<Vec<_>>());
        run.assert_says(&[POSSIBLY_INCOMPLETE]);
        // The revisions are used up, so no member can start from this snapshot.
        let status = run_json(
            &metastoreutl(),
            &["snapshot", "status", "-w", "json", to_str(&run.file)],
        );
        assert_eq!(status["revision"], i64::MAX);
    })
    .await;
}
