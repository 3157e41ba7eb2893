//! How an undo stops kube-controller-manager, whose part these tests play by writing its leader
//! Lease. `tests/e2e/undo` has the real one.

use std::io::Read;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::*;

const LEASE: &str = "leases/kube-system/kube-controller-manager";
const OBJECT: &str = "configmaps/shop/a";
/// A lease duration that no test waits out.
const LONG_SECONDS: u32 = 600;

fn lease(holder: &str, seconds: u32, renewed: &str) -> Value {
    json!({"spec": {"holderIdentity": holder, "leaseDurationSeconds": seconds, "renewTime": renewed}})
}

/// A time that differs from that of every other renewal, and is never too old.
fn new_time() -> String {
    format!(
        "2200-12-20T12:00:00.{:06}Z",
        rand::random_range(0..1_000_000)
    )
}

struct RunningUndo(KillOnDrop);

impl RunningUndo {
    fn start(setup: &ArchiveFixture, arguments: &[&str]) -> Self {
        let mut command = setup.command(&["undo", "cm/a", "-n", "shop", "--yes"]);
        command
            .args(arguments)
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        Self(KillOnDrop(command.spawn().unwrap()))
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0.0), signal).unwrap();
    }

    /// Asserts the exit status and a part of the error message.
    #[track_caller]
    fn finish(mut self, status: i32, error: &str) {
        let (mut text, mut stderr) = (String::new(), self.0.0.stderr.take().unwrap());
        tokio::task::block_in_place(|| stderr.read_to_string(&mut text)).unwrap();
        assert_eq!(self.0.0.wait().unwrap().code(), Some(status), "{text}");
        assert_contains(&text, error);
    }
}

impl ArchiveFixture {
    /// Writes the leader Lease and that of an API server, and then deletes `OBJECT`.
    async fn with_leader(lease: Value) -> Self {
        let setup = Self::with_shop_namespace().await;
        setup
            .store(
                "leases/kube-system/apiserver",
                self::lease("a", 3600, &new_time()),
            )
            .await;
        setup.store(LEASE, lease).await;
        setup.store(OBJECT, json!({})).await;
        setup.remove(OBJECT).await;
        setup
    }

    async fn holder(&self) -> String {
        let pair = self
            .client
            .get(format!("/registry/{LEASE}"))
            .await
            .unwrap()
            .0;
        let lease: Value = pair.map_or(Value::Null, |pair| {
            serde_json::from_slice(&pair.value).unwrap()
        });
        lease["spec"]["holderIdentity"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    /// Renews the Lease as a leader does, until the undo has taken it or has exited.
    async fn lead_until_stopped(&self, undo: &mut RunningUndo, seconds: u32) {
        while undo.0.0.try_wait().unwrap().is_none() {
            let revision = self.mod_revision(LEASE).await.unwrap();
            if self.holder().await != "leader" {
                return;
            }

            let mut renewed = lease("leader", seconds, &new_time());
            (renewed["kind"], renewed["metadata"]) = (json!("Lease"), json!({}));
            let key = bytes::Bytes::from(format!("/registry/{LEASE}"));
            let put = pb::PutRequest {
                key: key.clone(),
                value: renewed.to_string().into(),
                ..Default::default()
            };
            let compare = pb::Compare {
                key,
                target: pb::compare::CompareTarget::Mod.into(),
                target_union: Some(pb::compare::TargetUnion::ModRevision(revision)),
                ..Default::default()
            };
            let success = vec![pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put)),
            }];
            let request = pb::TxnRequest {
                compare: vec![compare],
                success,
                failure: Vec::new(),
            };
            self.client.kv.clone().txn(request).await.unwrap();
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_are_written_only_after_the_leader_has_had_time_to_exit() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_leader(lease("leader", LONG_SECONDS, &new_time())).await;
        let (started, mut undo) = (std::time::Instant::now(), RunningUndo::start(&setup, &[]));
        // The undo must wait for the duration in the Lease that it takes over.
        setup.lead_until_stopped(&mut undo, 3).await;
        undo.finish(0, "");

        assert!(started.elapsed() >= Duration::from_secs(6));
        assert!(setup.exists(OBJECT).await);
        assert_eq!(setup.holder().await, "");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_undo_is_rejected_and_a_signal_releases_the_lease() {
    with_test_timeout(async {
        for signal in [Signal::INT, Signal::TERM] {
            let setup =
                ArchiveFixture::with_leader(lease("leader", LONG_SECONDS, &new_time())).await;
            let mut undo = RunningUndo::start(&setup, &[]);
            setup.lead_until_stopped(&mut undo, 20).await;
            if signal == Signal::INT {
                RunningUndo::start(&setup, &[]).finish(1, "another undo has stopped");
            }

            undo.signal(signal);
            undo.finish(1, "interrupted");
            assert_eq!(setup.holder().await, "");
            assert!(!setup.exists(OBJECT).await);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_that_loses_the_lease_between_two_writes_writes_nothing_more() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_leader(lease("leader", 1, &new_time())).await;
        for batch in 0..20 {
            let object = json!({"kind": "ConfigMap", "metadata": {"uid": "uid"}}).to_string();
            let put = |number| {
                let key = format!("/registry/configmaps/shop/{batch:02}-{number:02}").into();
                let put = pb::PutRequest {
                    key,
                    value: object.clone().into(),
                    ..Default::default()
                };
                pb::RequestOp {
                    request: Some(pb::request_op::Request::RequestPut(put)),
                }
            };
            setup.txn((0..100).map(put)).await;
        }
        let incident = format!("incident/{}", setup.remove("").await);
        let mut command = setup.command(&["undo", &incident, "--yes"]);
        let undo = command
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let undo = RunningUndo(KillOnDrop(undo));

        eventually("the undo is writing", TIMEOUT, || async {
            setup
                .mod_revision("configmaps/shop/00-00")
                .await
                .ok_or(String::new())
        })
        .await;
        let takeover = setup.store(LEASE, lease("standby", 1, &new_time())).await;
        // On a slow machine, the undo may have finished already.
        if setup
            .mod_revision("configmaps/shop/19-99")
            .await
            .is_none_or(|last| last > takeover)
        {
            undo.finish(1, "kube-controller-manager may be running");
        }
        assert_eq!(setup.revision().await, takeover);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_or_abandoned_lease_is_taken_if_it_was_in_use_at_the_restore_point() {
    with_test_timeout(async {
        for holder in [None, Some("metastore-history-undo_killed"), Some("")] {
            let setup = ArchiveFixture::with_leader(lease("leader", 1, &new_time())).await;
            match holder {
                None => setup.remove(LEASE).await,
                Some(holder) => setup.store(LEASE, lease(holder, 1, &new_time())).await,
            };
            RunningUndo::start(&setup, &[]).finish(0, "");
            assert!(setup.exists(OBJECT).await);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_written_unless_the_controllers_are_known_to_obey_the_lease() {
    with_test_timeout(async {
        let stale = || lease("leader", 1, "2026-01-01T00:00:00.000000Z");
        for error in ["nothing renews", "has no leader Lease", "is encrypted"] {
            let setup = ArchiveFixture::with_leader(stale()).await;
            let revision = match error {
                "nothing renews" => setup.revision().await,
                "has no leader Lease" => setup.remove(LEASE).await,
                _ => {
                    setup
                        .put(&format!("/registry/{LEASE}"), "k8s:enc:aescbc:v1:key:text")
                        .await
                }
            };
            RunningUndo::start(&setup, &["--trust-encryption-keys"]).finish(1, error);
            assert_eq!(setup.revision().await, revision);
        }

        // The Lease was in use at the restore point, but that was long ago.
        let setup = ArchiveFixture::with_shop_namespace().await;
        for path in ["leases/kube-system/apiserver", LEASE, OBJECT] {
            setup.store(path, stale()).await;
        }
        setup.remove(OBJECT).await;
        setup.remove(LEASE).await;
        RunningUndo::start(&setup, &[]).finish(1, "has no leader Lease");

        let setup = ArchiveFixture::with_leader(stale()).await;
        RunningUndo::start(&setup, &["--controllers-stopped"]).finish(0, "");
        assert!(setup.exists(OBJECT).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_flag_is_rejected_while_a_leader_renews_the_lease() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_leader(lease("leader", LONG_SECONDS, &new_time())).await;
        let mut undo = RunningUndo::start(&setup, &["--controllers-stopped"]);
        setup.lead_until_stopped(&mut undo, LONG_SECONDS).await;
        undo.finish(1, "still renews the leader Lease");
        assert!(!setup.exists(OBJECT).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_are_retained_before_the_pause_and_an_interrupted_undo_prints_their_policies() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_leader(lease("leader", LONG_SECONDS, &new_time())).await;
        let (pvc, pv) = ("persistentvolumeclaims/shop/data", "persistentvolumes/disk");
        let claim = json!({"namespace": "shop", "name": "data", "uid": pvc});
        let spec = json!({"claimRef": claim, "persistentVolumeReclaimPolicy": "Delete"});
        setup
            .store(pvc, json!({"spec": {"volumeName": "disk"}}))
            .await;
        let at = format!("--at={}", setup.store(pv, json!({"spec": spec})).await);
        let metadata = json!({"deletionTimestamp": "2026-12-20T12:03:17Z"});
        setup
            .store("namespaces/shop", json!({"metadata": metadata}))
            .await;

        let mut command = setup.command(&["undo", "namespace/shop", &at, "--yes"]);
        let undo = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut undo = RunningUndo(KillOnDrop(undo));
        setup.lead_until_stopped(&mut undo, LONG_SECONDS).await;
        let volumes = setup.keys("/registry/persistentvolumes/").await;
        assert_contains(&volumes.into_values().next().unwrap().0, "Retain");

        let stdout = undo.0.0.stdout.take().unwrap();
        undo.signal(Signal::INT);
        undo.finish(1, "interrupted");
        let text = std::io::read_to_string(stdout).unwrap();
        assert_contains(&text, "kubectl patch persistentvolumes disk");
    })
    .await;
}
