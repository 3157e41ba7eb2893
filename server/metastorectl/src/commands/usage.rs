//! The `usage` command: storage usage and write rate per group of keys. The keys of a group share a
//! path prefix, a Kubernetes resource or a namespace.
//!
//! It needs only `Range` and `Watch`, so it works against etcd, too. Memory use is bounded: reads
//! are paginated, and the number of groups is capped.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::error_text::EtcdError;
use metastore_proto::{KeyValue, etcdserverpb as pb, human_bytes};

use super::{Command, Context, command};
use crate::client::Client;
use crate::failure::{ExitCode, Failure};
use crate::flags::{Kind, flag};
use crate::output::json::{Object, array, string};
use crate::output::{Format, decode_pair};
use crate::terminal::print_line;
use crate::watch::Watch;
use crate::{keys, progress};

/// The target size of one `Range` response (a page). The number of keys requested adapts to the
/// size of the values.
const PAGE_BYTES: usize = 4 << 20;
/// The client rejects a page above this size without decoding it, and repeats the request with a
/// smaller key limit.
const PAGE_BYTES_MAX: usize = 32 << 20;
const PAGE_KEYS_MAX: usize = 2000;
/// The maximum number of key groups that are tracked. At this limit, half of the groups are
/// evicted, smallest first.
const GROUPS_MAX: usize = 10_000;
const GROUP_NAME_BYTES_MAX: usize = 256;
/// The storage prefixes of Kubernetes and OpenShift.
const KUBERNETES_PREFIXES: [&str; 2] = ["/registry/", "/kubernetes.io/"];
/// The ways to group keys, in the order of [`Usage::totals_by_grouping`].
const GROUPINGS: [&str; 3] = ["prefix", "resource", "namespace"];

pub(super) const COMMANDS: &[Command] = &[command(
    &["usage"],
    "[options] [prefix]",
    "Show size, keys and write rate by prefix, and by Kubernetes resource and namespace",
    &[
        flag(
            "depth",
            Kind::Unsigned,
            "2",
            "Group by this many path segments after the prefix",
        ),
        flag(
            "top",
            Kind::Unsigned,
            "10",
            "Show the top N groups by size and the top N by write rate",
        ),
        flag(
            "sample",
            Kind::Duration,
            "5s",
            "How long to watch for writes. 0: do not measure writes",
        ),
    ],
    |context| Box::pin(usage(context)),
)];

/// A number of keys or writes, with the bytes of their keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CountAndBytes {
    count: u64,
    bytes: u64,
}

impl CountAndBytes {
    fn add(&mut self, bytes: u64) {
        self.count += 1;
        self.bytes += bytes;
    }
}

/// Counts and sizes per group. Small groups may be evicted, but the total stays exact.
#[derive(Default)]
struct GroupTotals {
    groups: HashMap<Vec<u8>, CountAndBytes>,
    total: CountAndBytes,
    has_evicted: bool,
}

impl GroupTotals {
    fn add(&mut self, name: &[u8], bytes: u64) {
        let name = &name[..name.len().min(GROUP_NAME_BYTES_MAX)];
        self.total.add(bytes);
        if let Some(amount) = self.groups.get_mut(name) {
            amount.add(bytes);
            return;
        }
        if self.groups.len() == GROUPS_MAX {
            self.evict();
        }
        self.groups
            .insert(name.to_vec(), CountAndBytes { count: 1, bytes });
    }

    /// Evicts half of the groups, and keeps those with the largest share of the total count or
    /// bytes.
    fn evict(&mut self) {
        let product = |a, b| u128::from(a) * u128::from(b);
        let mut groups: Vec<_> = self.groups.drain().collect();
        groups.sort_unstable_by_key(|(_, CountAndBytes { count, bytes })| {
            Reverse(product(*count, self.total.bytes).max(product(*bytes, self.total.count)))
        });
        self.groups.extend(groups.into_iter().take(GROUPS_MAX / 2));
        self.has_evicted = true;
    }

    fn get(&self, name: &[u8]) -> CountAndBytes {
        self.groups.get(name).copied().unwrap_or_default()
    }

    fn top(&self, count: usize, by: fn(&CountAndBytes) -> u64) -> impl Iterator<Item = &[u8]> {
        let mut groups: Vec<_> = self.groups.iter().collect();
        groups.sort_unstable_by_key(|(name, amount)| (Reverse(by(amount)), *name));
        groups
            .into_iter()
            .take(count)
            .map(|(name, _)| name.as_slice())
    }
}

/// Statistics of either stored keys or observed writes, with separate totals for each entry of
/// [`GROUPINGS`].
struct Usage {
    prefix_length: usize,
    depth: usize,
    totals_by_grouping: [GroupTotals; GROUPINGS.len()],
}

impl Usage {
    fn add(&mut self, pair: &KeyValue) {
        let bytes = (pair.key.len() + pair.value.len()) as u64;
        let [prefixes, resources, namespaces] = &mut self.totals_by_grouping;
        prefixes.add(
            group_prefix(&pair.key, self.prefix_length, self.depth),
            bytes,
        );
        if let Some((resource, namespace)) = parse_registry_key(&pair.key) {
            resources.add(resource.as_bytes(), bytes);
            if let Some(namespace) = namespace {
                namespaces.add(namespace.as_bytes(), bytes);
            }
        }
    }
}

/// Returns a key's first `start` bytes and up to `depth` path segments after them, but never the
/// key's last segment.
fn group_prefix(key: &[u8], start: usize, depth: usize) -> &[u8] {
    let slashes = (start + 1..key.len()).filter(|index| key[*index] == b'/');
    let end = slashes.take(depth).last().map_or(start, |index| index + 1);
    key.get(..end).unwrap_or(key)
}

/// Returns the resource and the namespace in a key of kube-apiserver:
/// `/registry/[GROUP/]RESOURCE/[NAMESPACE/]NAME`.
fn parse_registry_key(key: &[u8]) -> Option<(String, Option<&str>)> {
    let key = std::str::from_utf8(key).ok()?;
    let path = KUBERNETES_PREFIXES
        .iter()
        .find_map(|prefix| key.strip_prefix(prefix))?;
    let (first, rest) = path.split_once('/')?;
    let (resource, rest) = match (first, rest.split_once('/')) {
        ("minions", _) => ("nodes".to_owned(), rest),
        ("services", Some(("specs", rest))) => ("services".to_owned(), rest),
        ("services", Some(("endpoints", rest))) => ("endpoints".to_owned(), rest),
        (group, Some((resource, rest))) if group.contains('.') => {
            (format!("{resource}.{group}"), rest)
        }
        _ => (first.to_owned(), rest),
    };
    Some((
        resource,
        rest.split_once('/').map(|(namespace, _)| namespace),
    ))
}

async fn usage(context: Context) -> Result<(), Failure> {
    let arguments = &context.arguments;
    let prefix = match arguments.positional.as_slice() {
        [] => &[],
        [prefix] => prefix.as_bytes(),
        _ => {
            return Err(Failure::bad_args(
                "usage takes at most one argument: a prefix",
            ));
        }
    };

    let format = context.printer.format;
    if matches!(format, Format::Fields | Format::Protobuf) {
        return Err(Failure::new(
            ExitCode::BadFeature,
            "usage supports simple, table and json output",
        ));
    }

    let number = |name| usize::try_from(arguments.number(name)).unwrap_or(usize::MAX);
    let mut sample_duration = arguments.duration("sample");
    let [mut stored, mut written] = [(); 2].map(|()| Usage {
        prefix_length: prefix.len(),
        depth: number("depth"),
        totals_by_grouping: Default::default(),
    });

    let range = keys::range(prefix, None, true, false);
    let client = context.client().await?;
    scan(&client, range.clone(), &mut stored).await?;
    if !sample_duration.is_zero()
        && let Err(failure) = sample_writes(&client, range, sample_duration, &mut written).await
    {
        eprintln!("Warning: cannot measure writes: {}", failure.message);
        sample_duration = Duration::ZERO;
    }

    let status = client.status().await;
    let problems = match &status {
        Ok(status) => status.errors.join(", "),
        // The RPC may be denied to non-root users.
        Err(failure) if failure.is(EtcdError::PermissionDenied) => String::new(),
        Err(failure) => failure.message.clone(),
    };
    if !problems.is_empty() {
        eprintln!(
            "Warning: the member is unhealthy ({problems}). Sizes may be stale. Write rates may \
             be too low, because rejected writes are not counted."
        );
    }

    let report = Report {
        stored,
        written,
        sample_duration,
        top: number("top"),
        status: status.ok(),
    };
    if format == Format::Json {
        print_line(report.to_json());
    } else {
        report.print(format);
    }
    Ok(())
}

/// Reads all keys of a range. The reads are serializable and pin no revision, so neither a lost
/// quorum nor a compaction makes them fail.
async fn scan(client: &Client, range: (Bytes, Bytes), usage: &mut Usage) -> Result<(), Failure> {
    let spinner = progress::spinner("Reading keys");
    let (mut key, range_end) = range;
    let mut limit = 1;
    loop {
        let request = pb::RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            limit: limit as i64,
            serializable: true,
            ..Default::default()
        };

        let mut kv = client.kv();
        if limit > 1 {
            kv = kv.max_decoding_message_size(PAGE_BYTES_MAX);
        }
        let read = async {
            match kv.range(request).await {
                Ok(response) => Ok(response.map(Some)),
                // The page exceeds the message size limit of this client or of the server.
                Err(status) if limit > 1 && is_too_large(&status) => Ok(tonic::Response::new(None)),
                Err(status) => Err(status),
            }
        };
        let Some(page) = client.with_timeout(read).await? else {
            limit = 1;
            continue;
        };

        for pair in &page.kvs {
            usage.add(&decode_pair(pair));
        }
        if !page.more {
            return Ok(());
        }
        let Some(last) = page.kvs.last() else {
            return Ok(());
        };

        key = [&decode_pair(last).key[..], b"\0"].concat().into();
        let bytes: usize = page.kvs.iter().map(|pair| pair.0.len()).sum();
        limit = (PAGE_BYTES * page.kvs.len() / bytes.max(1)).clamp(1, PAGE_KEYS_MAX.min(2 * limit));
        let CountAndBytes { count, bytes } = usage.totals_by_grouping[0].total;
        spinner.set_message(format!("Read {count} keys, {}", human_bytes(bytes)));
    }
}

fn is_too_large(status: &tonic::Status) -> bool {
    matches!(
        status.code(),
        tonic::Code::OutOfRange | tonic::Code::ResourceExhausted
    )
}

/// Counts the puts and deletions in a key range during `duration`.
async fn sample_writes(
    client: &Client,
    (key, range_end): (Bytes, Bytes),
    duration: Duration,
    usage: &mut Usage,
) -> Result<(), Failure> {
    let _spinner = progress::spinner("Watching for writes");
    let request = pb::WatchCreateRequest {
        key,
        range_end,
        fragment: true,
        ..Default::default()
    };
    let mut watch = Watch::new(client, request);

    let mut receive = async || -> Result<(), Failure> {
        let response = watch.next().await?.unwrap_or_default();
        if response.canceled {
            return Err(Failure::error(format!(
                "watch was canceled ({})",
                response.cancel_reason
            )));
        }
        for pair in response.events.iter().filter_map(|event| event.kv.as_ref()) {
            usage.add(&decode_pair(pair));
        }
        Ok(())
    };

    // The first response confirms that the watch is created.
    let created = tokio::time::timeout(client.command_timeout, receive()).await;
    created.map_err(|_| Failure::error("context deadline exceeded"))??;

    let end = tokio::time::Instant::now() + duration;
    while tokio::time::Instant::now() < end
        && let Ok(received) = tokio::time::timeout_at(end, receive()).await
    {
        received?;
    }
    Ok(())
}

struct Report {
    stored: Usage,
    written: Usage,
    sample_duration: Duration,
    top: usize,
    status: Option<pb::StatusResponse>,
}

struct Row {
    name: String,
    stored: CountAndBytes,
    written: CountAndBytes,
}

impl Report {
    /// Returns the top groups by size and by write count, sorted by descending size.
    fn rows(&self, grouping: usize) -> Vec<Row> {
        let stored = &self.stored.totals_by_grouping[grouping];
        let written = &self.written.totals_by_grouping[grouping];
        let names: BTreeSet<_> = (stored.top(self.top, |amount| amount.bytes))
            .chain(written.top(self.top, |amount| amount.count))
            .collect();
        let row = |name: &[u8]| Row {
            name: name.escape_ascii().to_string(),
            stored: stored.get(name),
            written: written.get(name),
        };
        let mut rows: Vec<_> = names.into_iter().map(row).collect();
        rows.sort_by_key(|row| Reverse(row.stored.bytes));
        rows
    }

    fn total(&self) -> Row {
        let [stored, written] =
            [&self.stored, &self.written].map(|usage| usage.totals_by_grouping[0].total);
        Row {
            name: "(total)".to_owned(),
            stored,
            written,
        }
    }

    fn rate(&self, amount: u64) -> Option<f64> {
        (!self.sample_duration.is_zero())
            .then(|| amount as f64 / self.sample_duration.as_secs_f64())
    }

    fn is_approximate(&self) -> bool {
        self.stored
            .totals_by_grouping
            .iter()
            .chain(&self.written.totals_by_grouping)
            .any(|totals| totals.has_evicted)
    }

    fn to_json(&self) -> String {
        let rate = |amount| self.rate(amount).map(|rate| format!("{rate:.2}"));
        let object = |row: &Row| {
            Object::new()
                .raw("name", &string(&row.name))
                .raw("bytes", &row.stored.bytes.to_string())
                .raw("keys", &row.stored.count.to_string())
                .optional("writesPerSecond", rate(row.written.count))
                .optional("writtenBytesPerSecond", rate(row.written.bytes))
                .end()
        };

        let status = self.status.as_ref();
        let mut json = Object::new()
            .number(
                "dbSizeInUse",
                status.map_or(0, |status| status.db_size_in_use),
            )
            .number(
                "dbSizeQuota",
                status.map_or(0, |status| status.db_size_quota),
            )
            .boolean("approximate", self.is_approximate())
            .raw("total", &object(&self.total()));
        for (grouping, name) in GROUPINGS.iter().enumerate() {
            json = json.raw(
                name,
                &array(&self.rows(grouping).iter().map(object).collect::<Vec<_>>()),
            );
        }
        json.end()
    }

    fn print(&self, format: Format) {
        if let Some(status) = &self.status {
            let size = |bytes: i64| human_bytes(bytes.unsigned_abs());
            // etcd before 3.6 does not report its quota.
            let quota = Some(status.db_size_quota).filter(|quota| *quota > 0);
            let quota = quota.map(|quota| format!(" of its quota of {}", size(quota)));
            let used = size(status.db_size_in_use);
            let quota = quota.unwrap_or_default();
            print_line(format!(
                "The store uses {used}{quota}, including history. Sizes below count only current values."
            ));
        }

        for (grouping, title) in GROUPINGS.into_iter().enumerate() {
            let mut rows = self.rows(grouping);
            rows.extend((grouping == 0).then(|| self.total()));
            if rows.is_empty() {
                continue;
            }

            let header = ["size", "keys", "writes/s", "written/s", title];
            let rows: Vec<_> = rows.into_iter().map(|row| self.cells(row)).collect();
            print_line("");
            if format == Format::Table {
                print_line(metastore_cli::table(
                    &header,
                    rows.into_iter().map(Vec::from),
                ));
                continue;
            }
            for [size, keys, writes, written, name] in
                [header.map(str::to_uppercase)].into_iter().chain(rows)
            {
                print_line(format!(
                    "{size:>8} {keys:>10} {writes:>10} {written:>10}  {name}"
                ));
            }
        }

        if self.is_approximate() {
            print_line(format!(
                "\nThere are more than {GROUPS_MAX} groups, so figures other than the total may be too low."
            ));
        }
    }

    fn cells(
        &self,
        Row {
            name,
            stored,
            written,
        }: Row,
    ) -> [String; 5] {
        [
            human_bytes(stored.bytes),
            stored.count.to_string(),
            self.rate(written.count)
                .map_or("-".to_owned(), |rate| format!("{rate:.1}")),
            self.rate(written.bytes)
                .map_or("-".to_owned(), |rate| human_bytes(rate as u64)),
            if name.is_empty() {
                "(top level)".to_owned()
            } else {
                name
            },
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_path_segments_after_the_prefix() {
        for (key, prefix, depth, group) in [
            ("/registry/pods/shop/web", "", 2, "/registry/pods/"),
            (
                "/registry/pods/shop/web",
                "/registry/pods",
                1,
                "/registry/pods/shop/",
            ),
            (
                "/registry/pods/shop/web",
                "/registry/",
                9,
                "/registry/pods/shop/",
            ),
            ("a/b", "", 2, "a/"),
            ("a/b", "a/", 2, "a/"),
            ("a/b", "", 0, ""),
            ("plain", "", 2, ""),
        ] {
            assert_eq!(
                group_prefix(key.as_bytes(), prefix.len(), depth),
                group.as_bytes(),
                "{key}"
            );
        }
    }

    #[test]
    fn resource_and_namespace_are_parsed_from_kubernetes_keys() {
        for (key, resource, namespace) in [
            ("/registry/pods/shop/web", "pods", Some("shop")),
            ("/registry/minions/node-1", "nodes", None),
            (
                "/registry/services/endpoints/shop/web",
                "endpoints",
                Some("shop"),
            ),
            (
                "/registry/cert-manager.io/orders/shop/a",
                "orders.cert-manager.io",
                Some("shop"),
            ),
            (
                "/kubernetes.io/cilium.io/ciliumnodes/a",
                "ciliumnodes.cilium.io",
                None,
            ),
        ] {
            assert_eq!(
                parse_registry_key(key.as_bytes()),
                Some((resource.to_owned(), namespace))
            );
        }
        assert_eq!(parse_registry_key(b"/registry/health"), None);
        assert_eq!(parse_registry_key(b"/app/pods/shop/web"), None);
    }

    #[test]
    fn group_totals_are_bounded_and_keep_the_largest_groups() {
        let mut totals = GroupTotals::default();
        totals.add(b"large", 1 << 20);
        for number in 0..3 * GROUPS_MAX {
            totals.add(number.to_string().as_bytes(), 10);
            totals.add(b"busy", 0);
            assert!(totals.groups.len() <= GROUPS_MAX);
        }
        assert!(totals.has_evicted);
        assert_eq!(totals.total.count, 1 + 6 * GROUPS_MAX as u64);
        assert_eq!(
            totals.get(b"large"),
            CountAndBytes {
                count: 1,
                bytes: 1 << 20
            }
        );
        assert_eq!(totals.get(b"busy").count, 3 * GROUPS_MAX as u64);
    }
}
