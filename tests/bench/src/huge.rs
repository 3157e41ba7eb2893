//! Compares a 30 GB database of Pods with a 1 GB one, on members with 2 GiB of memory.

use std::time::{Duration, Instant};

use metastore_proto::etcdserverpb::SnapshotRequest;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rustix::process::Signal;

use crate::client::{Endpoint, frame};
use crate::load::{KeySpace, LoadOptions, LoadReport, ObjectEncoding, Operation, pod, run_for};
use crate::rows::{MaintenanceResultNames, Measurement, Plan, fill, measure_under_load, mebibytes};
use crate::servers::{Cluster, ServerError};

/// The memory limit per member.
pub const MEMORY_BYTES: u64 = 2 << 30;
/// The total size of the values. Half of them belong to superseded revisions.
const LARGE_BYTES: u64 = 30_000_000_000;
/// The size of the baseline store.
const SMALL_BYTES: u64 = 1_000_000_000;

/// The workloads whose rates are compared: result name, operation and number of clients.
const LOADS: &[(&str, Operation, usize)] = &[
    ("huge-put", Operation::Put, 64),
    ("huge-get", Operation::Get, 64),
    ("huge-page", Operation::PageRandom, 4),
    ("huge-watch", Operation::Watch, 64),
];

const JOIN: MaintenanceResultNames = MaintenanceResultNames {
    seconds: "huge-join",
    before: "huge-join-before",
    during: "huge-join-during",
    max: "huge-join-max",
    p99_ratio: "huge-join-growth",
};

/// Measures throughput, a restart, a learner's join and a snapshot. `cluster` must have one member initially.
///
/// # Errors
/// [`ServerError`] if a member fails or times out.
pub async fn measure(
    plan: &Plan,
    cluster: &mut Cluster,
    emit: &mut impl FnMut(&'static str, Measurement),
) -> Result<(), ServerError> {
    let mut options = LoadOptions::new(Operation::Put, cluster.endpoints().await?);
    options.objects = Some(ObjectEncoding::Json);
    options.server_pids = cluster.pids();

    load_pods(&mut options, SMALL_BYTES).await?;
    let small = measure_rates(plan, &options).await?;
    let started = Instant::now();
    load_pods(&mut options, LARGE_BYTES).await?;
    emit("huge-load", seconds(started.elapsed()));
    emit("huge-disk", mebibytes(cluster.disk_bytes()));
    for ((name, ..), (large, small)) in
        LOADS.iter().zip(measure_rates(plan, &options).await?.iter().zip(&small))
    {
        eprintln!("  {name}: {:.0}/s at 1 GB, {:.0}/s at 30 GB", small.rate, large.rate);
        emit(name, Measurement::Number(large.rate / small.rate, "×"));
    }

    cluster.stop(Signal::KILL).await?;
    emit("huge-restart", seconds(cluster.restart().await?));

    let endpoint = Endpoint::new(&options.endpoints[0]);
    measure_under_load(plan, &options, &JOIN, emit, cluster.join()).await?;

    cluster.reset_peak_memory()?;
    let bytes_before = cluster.resident_bytes().0;
    let started = Instant::now();
    let mut connection = endpoint.connect().await?;
    let method = endpoint.method("etcdserverpb.Maintenance/Snapshot");
    let snapshot = connection.call_streaming(&method, frame(&SnapshotRequest {}));
    eprintln!("  snapshot size: {} bytes", snapshot.await?);
    emit("huge-snapshot", seconds(started.elapsed()));
    let peak = cluster.resident_bytes().1;
    emit("huge-snapshot-memory", mebibytes(peak - bytes_before));
    Ok(())
}

/// Writes each key twice, for a total of `bytes` of values.
async fn load_pods(options: &mut LoadOptions, bytes: u64) -> Result<(), ServerError> {
    let pod_bytes = pod(ObjectEncoding::Json, &mut StdRng::seed_from_u64(1)).len() as u64;
    options.keys = KeySpace { prefix: "pods/".to_owned(), count: bytes / 2 / pod_bytes };
    for _ in 0..2 {
        fill(LoadOptions { operation: Operation::Fill, ..options.clone() }).await?;
    }
    Ok(())
}

async fn measure_rates(plan: &Plan, options: &LoadOptions) -> Result<Vec<LoadReport>, ServerError> {
    let mut reports = Vec::new();
    for &(_, operation, clients) in LOADS {
        let options = LoadOptions { operation, clients, ..options.clone() };
        reports.push(run_for(&options, plan.duration).await?);
    }
    Ok(reports)
}

fn seconds(time: Duration) -> Measurement {
    Measurement::Number(time.as_secs_f64(), "s")
}
