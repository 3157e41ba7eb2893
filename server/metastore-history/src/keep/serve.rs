//! Serves the web UI of each member of a MetaStore: reports how far behind the history is, and looks keys up. It never writes: the
//! browser does, with the permissions of its user.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::join_all;
use metastore_client::DialOptions;
use metastore_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use metastore_proto::rpc;
use metastore_proto::v1::keeper_client::KeeperClient;
use metastore_proto::v1::{KeptVersion, Lookup, LookupsRequest, ReportRequest, ReportResponse};
use tokio::time::{sleep, timeout};

use super::progress::Keeper;
use crate::cluster::Cluster;
use crate::format::History;
use crate::kubernetes::Registry;
use crate::selection::Selection;
use crate::source::Source;
use crate::timeline::Timeline;
use crate::{text, undo};

const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How often the keeper asks for the members, and tries an etcd again: a MetaStore may have taken its place.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(60);
/// How long a lookup may read the bucket. A person waits for it.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits of a response. The first version may be larger.
const VERSIONS_MAX: usize = 13;
const VERSIONS_BYTES_MAX: usize = 1 << 20;

/// Serves the endpoints, and the members behind them, for ever.
pub async fn run(keeper: &Keeper, endpoints: &[String], options: &DialOptions) {
    let members = async || {
        let list: MemberListResponse =
            keeper.cluster.ask(&rpc::MEMBER_LIST, &MemberListRequest::default()).await.ok()?;
        // A member's `localhost` may be another server on this machine, and the user has chosen between TLS and plain text.
        let has_tls = options.tls.is_some()
            || endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));
        let is_local = |url: &str| {
            ["//localhost", "//127.", "//0.0.0.0", "//[::"].iter().any(|host| url.contains(host))
        };
        let is_safe = |url: &String| {
            url.starts_with("https://")
                || !has_tls && (options.credentials.is_none() || !is_local(url))
        };
        let urls = list
            .members
            .into_iter()
            .filter_map(|member| member.client_ur_ls.into_iter().find(is_safe));
        Some(urls.chain(endpoints.iter().cloned()).collect::<BTreeSet<_>>())
    };
    loop {
        let Some(known) = members().await else {
            sleep(REPORT_INTERVAL).await;
            continue;
        };
        let changed = async {
            sleep(MEMBERS_INTERVAL).await;
            while members().await.is_none_or(|now| now == known) {
                sleep(MEMBERS_INTERVAL).await;
            }
        };
        let serve_all = join_all(known.iter().map(async |endpoint| {
            while let Ok(member) =
                metastore_client::Cluster::new(std::slice::from_ref(endpoint), options.clone())
            {
                let Err(error) = serve(keeper, &Cluster(member)).await else { continue };
                tracing::debug!(endpoint, error = text::cause(&error), "cannot serve the web UI");
                let is_etcd = error.to_string().contains("unknown service");
                sleep(if is_etcd {
                    MEMBERS_INTERVAL
                } else {
                    REPORT_INTERVAL.min(keeper.interval)
                })
                .await;
            }
            std::future::pending::<()>().await;
        }));
        tokio::select! {
            () = changed => {}
            _ = serve_all => {}
        }
    }
}

/// Serves one member until it fails or ends the stream.
async fn serve(keeper: &Keeper, member: &Cluster) -> anyhow::Result<()> {
    let send = async |report: ReportRequest| {
        member.ask::<ReportResponse>(&rpc::KEEPER_REPORT, &report).await
    };
    let report_state = async || {
        let status = keeper.status();
        send(ReportRequest {
            lag_seconds: status.lag_seconds,
            error: status.error,
            ..ReportRequest::default()
        })
        .await
    };
    // The clients of another cluster must not read this history.
    let (_, end) = keeper.progress.lock().stored.context("nothing is stored yet")?;
    anyhow::ensure!(
        member.has_position(end.position).await?,
        "the member does not continue the history"
    );
    report_state().await?;
    let reports = async {
        loop {
            sleep(REPORT_INTERVAL.min(keeper.interval * 10)).await;
            report_state().await?;
        }
    };
    let results = async {
        let mut lookups =
            KeeperClient::new(member.0.clone()).lookups(LookupsRequest {}).await?.into_inner();
        loop {
            let Some(lookup) = lookups.message().await? else { return Ok(()) };
            let result = look_up(keeper, &lookup).await;
            let result = result.unwrap_or_else(|error| ReportRequest {
                error: text::cause(&error),
                ..ReportRequest::default()
            });
            send(ReportRequest { id: lookup.id, ..result }).await?;
        }
    };
    tokio::select! {
        failed = reports => failed,
        failed = results => failed,
    }
}

async fn look_up(keeper: &Keeper, lookup: &Lookup) -> anyhow::Result<ReportRequest> {
    let mut report = ReportRequest::default();
    let search = async {
        let (number, end) =
            keeper.progress.lock().stored.context("the keeper has not stored anything yet")?;
        let timeline = Timeline::open(&keeper.bucket, number)
            .await?
            .context("the timeline has gone from the bucket")?;
        if lookup.before_revision > end.position.revision {
            anyhow::bail!("the keeper does not have this version yet; try again in some seconds");
        } else if lookup.before_revision > 0 {
            return versions(&timeline, lookup, &mut report.versions).await;
        }
        let selection = Selection::parse(
            &[b"key=", &lookup.key[..]].concat(),
            Registry::new(&keeper.kubernetes_prefix),
        )?;
        report = undo::preview(
            &keeper.cluster,
            &selection,
            &Source::Kept(vec![timeline]),
            &keeper.spool.folder,
        )
        .await?;
        Ok(())
    };
    let outcome = timeout(LOOKUP_TIMEOUT, search)
        .await
        .context("the search takes too long here; use metastore-history log");
    // The versions that were found in time are right.
    if report.versions.is_empty() {
        outcome??;
    }
    Ok(report)
}

/// Adds the versions before one. Each event has the version before it, which names the revision of the next event to read.
async fn versions(
    timeline: &Timeline,
    lookup: &Lookup,
    versions: &mut Vec<KeptVersion>,
) -> anyhow::Result<()> {
    let (mut revision, mut bytes) = (lookup.before_revision, 0);
    while revision > timeline.oldest_revision() {
        let mut previous = None;
        let note = |history: History| {
            for changes in history.changes {
                if let Some(event) =
                    changes.events.into_iter().find(|event| event.pair.key == lookup.key)
                {
                    versions
                        .last_mut()
                        .into_iter()
                        .for_each(|version| version.time_ms = changes.until_ms);
                    previous = event.previous;
                }
            }
            Ok(())
        };
        timeline.read(revision - 1, revision, note).await?;
        let Some(previous) = previous else { break };
        (revision, bytes) = (previous.mod_revision, bytes + previous.value.len());
        if versions.len() == VERSIONS_MAX || bytes > VERSIONS_BYTES_MAX && !versions.is_empty() {
            break;
        }
        versions.push(KeptVersion { pair: Some((&previous).into()), time_ms: 0 });
    }
    Ok(())
}
