//! A database of 30 GB of Pods on members with 2 GiB of memory, compared with one of 1 GB.

use std::time::{Duration, Instant};

use metastore_proto::etcdserverpb::SnapshotRequest;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rustix::process::Signal;

use crate::client::{Endpoint, frame};
use crate::load::{KeySpace, LoadOptions, LoadReport, ObjectEncoding, Operation, pod, run_for};
use crate::rows::{Beside, Plan, Values, fill, measure_beside, mebibytes};
use crate::servers::{Cluster, ServerError};

/// Memory of each member.
pub const MEMORY_BYTES: u64 = 2 << 30;
/// All values together, half of them history.
const LARGE_BYTES: u64 = 30_000_000_000;
/// Size of the store for comparison.
const SMALL_BYTES: u64 = 1_000_000_000;

/// The loads whose rates are compared, with their clients.
const LOADS: &[(&str, Operation, usize)] = &[
    ("huge-put", Operation::Put, 64),
    ("huge-get", Operation::Get, 64),
    ("huge-page", Operation::PageRandom, 4),
    ("huge-watch", Operation::Watch, 64),
];

const JOIN: Beside = Beside {
    seconds: "huge-join",
    before: "huge-join-before",
    during: "huge-join-during",
    max: "huge-join-max",
    growth: "huge-join-growth",
};

/// Measures a cluster that begins with one member.
///
/// # Errors
/// When the cluster does not do what it should.
pub async fn measure(
    plan: &Plan,
    cluster: &mut Cluster,
    found: &mut impl FnMut(&'static str, Values),
) -> Result<(), ServerError> {
    let mut options = LoadOptions::new(Operation::Put, cluster.endpoints().await?);
    options.objects = Some(ObjectEncoding::Json);
    options.server_pids = cluster.pids();

    load(&mut options, SMALL_BYTES).await?;
    let small = rates(plan, &options).await?;
    let started = Instant::now();
    load(&mut options, LARGE_BYTES).await?;
    found("huge-load", seconds(started.elapsed()));
    found("huge-disk", mebibytes(cluster.disk_bytes()));
    for ((row, ..), (large, small)) in
        LOADS.iter().zip(rates(plan, &options).await?.iter().zip(&small))
    {
        eprintln!("  {row}: {:.0}/s of 1 GB, {:.0}/s of 30 GB", small.rate, large.rate);
        found(row, Values::Number(large.rate / small.rate, "×"));
    }

    cluster.stop(Signal::KILL).await?;
    found("huge-restart", seconds(cluster.start_again().await?));

    let endpoint = Endpoint::new(&options.endpoints[0]);
    measure_beside(plan, &options, &JOIN, found, cluster.join()).await?;

    cluster.forget_peak()?;
    let before = cluster.resident_bytes().0;
    let started = Instant::now();
    let mut connection = endpoint.connect().await?;
    let method = endpoint.method("etcdserverpb.Maintenance/Snapshot");
    let snapshot = connection.call_for_stream(&method, frame(&SnapshotRequest {}));
    eprintln!("  a snapshot of {} bytes", snapshot.await?);
    found("huge-snapshot", seconds(started.elapsed()));
    let peak = cluster.resident_bytes().1;
    found("huge-snapshot-memory", mebibytes(peak - before));
    Ok(())
}

/// Writes keys until the values of all their versions have so many bytes: each key twice.
async fn load(options: &mut LoadOptions, bytes: u64) -> Result<(), ServerError> {
    let pod_bytes = pod(ObjectEncoding::Json, &mut StdRng::seed_from_u64(1)).len() as u64;
    options.keys = KeySpace { prefix: "pods/".to_owned(), keys: bytes / 2 / pod_bytes };
    for _ in 0..2 {
        let mut options = options.clone();
        options.operation = Operation::Fill;
        fill(options).await?;
    }
    Ok(())
}

async fn rates(plan: &Plan, options: &LoadOptions) -> Result<Vec<LoadReport>, ServerError> {
    let mut reports = Vec::new();
    for (_, operation, clients) in LOADS {
        let mut options = options.clone();
        options.operation = *operation;
        options.clients = *clients;
        reports.push(run_for(&options, plan.duration).await?);
    }
    Ok(reports)
}

fn seconds(time: Duration) -> Values {
    Values::Number(time.as_secs_f64(), "s")
}
