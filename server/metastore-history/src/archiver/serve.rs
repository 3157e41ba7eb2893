//! Backend for the web UI: reports the archive's lag to each MetaStore member and serves key
//! lookups. It is read-only; the browser performs any writes, with the user's permissions.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::join_all;
use metastore_client::DialOptions;
use metastore_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use metastore_proto::rpc;
use metastore_proto::v1::archiver_client::ArchiverClient;
use metastore_proto::v1::{ArchivedVersion, Lookup, LookupsRequest, ReportRequest, ReportResponse};
use tokio::time::{sleep, timeout};

use super::state::Archiver;
use crate::cluster::{Cluster, RpcError};
use crate::format::{History, unpack};
use crate::kubernetes::Registry;
use crate::selection::Selection;
use crate::source::Source;
use crate::timeline::Timeline;
use crate::{text, undo};

const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Interval for refreshing the member list, and for retrying etcd endpoints in case they now run
/// MetaStore.
const MEMBER_REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout of a lookup in the bucket. It is short, because a user of the web UI is waiting.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits of a response. The first version is returned even if it exceeds the size limit.
const VERSIONS_MAX: usize = 13;
const VERSIONS_BYTES_MAX: usize = 1 << 20;

/// Serves the configured endpoints and every member in the member list. Never returns.
pub async fn run(archiver: &Archiver, endpoints: &[String], options: &DialOptions) {
    let member_urls = async || {
        let list: MemberListResponse = archiver
            .cluster
            .call(&rpc::MEMBER_LIST, &MemberListRequest::default())
            .await
            .ok()?;

        // Without TLS, credentials must not go to a member's `localhost` URL, which may be another
        // server on this machine. If the user chose TLS, plain-text URLs are skipped.
        let has_tls = options.tls.is_some()
            || endpoints
                .iter()
                .any(|endpoint| endpoint.starts_with("https://"));
        let is_local = |url: &str| {
            ["//localhost", "//127.", "//0.0.0.0", "//[::"]
                .iter()
                .any(|host| url.contains(host))
        };
        let is_safe = |url: &String| {
            url.starts_with("https://")
                || !has_tls && (options.credentials.is_none() || !is_local(url))
        };

        let urls = list
            .members
            .into_iter()
            .filter_map(|member| member.client_ur_ls.into_iter().find(is_safe));
        Some(
            urls.chain(endpoints.iter().cloned())
                .collect::<BTreeSet<_>>(),
        )
    };

    loop {
        let Some(known_urls) = member_urls().await else {
            sleep(REPORT_INTERVAL).await;
            continue;
        };

        let members_changed = async {
            sleep(MEMBER_REFRESH_INTERVAL).await;
            while member_urls()
                .await
                .is_none_or(|current| current == known_urls)
            {
                sleep(MEMBER_REFRESH_INTERVAL).await;
            }
        };

        let serve_all = join_all(known_urls.iter().map(async |endpoint| {
            while let Ok(member) =
                metastore_client::Cluster::new(std::slice::from_ref(endpoint), options.clone())
            {
                let Err(error) = serve(archiver, &Cluster(member)).await else {
                    continue;
                };
                tracing::debug!(
                    endpoint,
                    error = text::error_chain(&error),
                    "cannot serve the web UI"
                );
                let is_etcd = error
                    .downcast_ref()
                    .is_some_and(|RpcError(status)| status.code() == tonic::Code::Unimplemented);
                sleep(if is_etcd {
                    MEMBER_REFRESH_INTERVAL
                } else {
                    REPORT_INTERVAL.min(archiver.interval)
                })
                .await;
            }
            std::future::pending::<()>().await;
        }));

        tokio::select! {
            () = members_changed => {}
            _ = serve_all => {}
        }
    }
}

/// Serves one member until a call fails or the member ends the stream of lookups.
async fn serve(archiver: &Archiver, member: &Cluster) -> anyhow::Result<()> {
    let send = async |report: ReportRequest| {
        member
            .call::<ReportResponse>(&rpc::ARCHIVER_REPORT, &report)
            .await
    };
    let report_status = async || {
        let status = archiver.status();
        send(ReportRequest {
            lag_seconds: status.lag_seconds,
            error: status.error,
            ..ReportRequest::default()
        })
        .await
    };

    // Check that the member belongs to the archived cluster, so that other clusters' clients cannot
    // read the archive.
    let (_, end) = archiver
        .progress
        .lock()
        .archived
        .context("nothing has been archived yet")?;
    anyhow::ensure!(
        member.has_position(end.position).await?,
        "the member's history does not include the last archived revision"
    );
    report_status().await?;

    let report_periodically = async {
        loop {
            sleep(REPORT_INTERVAL.min(archiver.interval * 10)).await;
            report_status().await?;
        }
    };

    let serve_lookups = async {
        let mut lookups = ArchiverClient::new(member.0.clone())
            .lookups(LookupsRequest {})
            .await?
            .into_inner();
        loop {
            let Some(lookup) = lookups.message().await? else {
                return Ok(());
            };
            let result = lookup_key(archiver, &lookup).await;
            let result = result.unwrap_or_else(|error| ReportRequest {
                error: text::error_chain(&error),
                ..ReportRequest::default()
            });
            send(ReportRequest {
                id: lookup.id,
                ..result
            })
            .await?;
        }
    };

    tokio::select! {
        result = report_periodically => result,
        result = serve_lookups => result,
    }
}

async fn lookup_key(archiver: &Archiver, lookup: &Lookup) -> anyhow::Result<ReportRequest> {
    let mut report = ReportRequest::default();
    let search = async {
        let (number, end) = archiver
            .progress
            .lock()
            .archived
            .context("nothing has been archived yet")?;
        let timeline = Timeline::open(&archiver.bucket, number)
            .await?
            .context("the timeline is missing from the bucket")?;
        if lookup.before_revision > end.position.revision {
            anyhow::bail!(
                "the archiver does not have this version yet; try again in a few seconds"
            );
        } else if lookup.before_revision > 0 {
            return collect_versions(&timeline, lookup, &mut report.versions).await;
        }

        let selection = Selection::parse(
            &[b"key=", &lookup.key[..]].concat(),
            None,
            Registry::default(),
        )?;
        report = undo::preview(
            &archiver.cluster,
            &selection,
            &Source::Archive(vec![timeline]),
            &archiver.spool.directory,
        )
        .await?;
        Ok(())
    };

    let outcome = timeout(LOOKUP_TIMEOUT, search)
        .await
        .context("the search timed out; use metastore-history log");
    // After an error or a timeout, the versions found so far are still returned.
    if report.versions.is_empty() {
        outcome??;
    }
    Ok(report)
}

/// Appends a key's versions before `lookup.before_revision`. It walks backwards: each event
/// contains the previous version, whose mod revision locates the event before it.
async fn collect_versions(
    timeline: &Timeline,
    lookup: &Lookup,
    versions: &mut Vec<ArchivedVersion>,
) -> anyhow::Result<()> {
    let mut revision = lookup.before_revision;
    let mut bytes = 0;
    while revision > timeline.oldest_revision() {
        let mut previous = None;
        let collect = |history: History| {
            for changes in history.changes {
                if let Some(event) =
                    unpack(changes.events).find(|event| event.pair.key == lookup.key)
                {
                    if let Some(version) = versions.last_mut() {
                        version.time_ms = changes.until_ms;
                    }
                    previous = event.previous;
                }
            }
            Ok(())
        };
        timeline.read(revision - 1, revision, collect).await?;

        let Some(previous) = previous else { break };
        revision = previous.mod_revision;
        bytes += previous.value.len();
        if versions.len() == VERSIONS_MAX || bytes > VERSIONS_BYTES_MAX && !versions.is_empty() {
            break;
        }
        versions.push(ArchivedVersion {
            pair: Some((&previous).into()),
            time_ms: 0,
        });
    }
    Ok(())
}
