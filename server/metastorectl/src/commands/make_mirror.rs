//! make-mirror: copies a range of keys to another cluster and replicates its changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb as pb;
use pb::request_op::Request;

use super::{Command, Context, command};
use crate::client::Client;
use crate::failure::Failure;
use crate::flags::{Kind, boolean_flag, bytes_flag, flag, number_flag, text, text_flag};
use crate::keys;
use crate::output::decode_pair;
use crate::terminal::print_line;
use crate::watch::Watch;

/// The page size, as in clientv3's mirror.
const PAGE_KEYS: i64 = 1000;
/// How often the number of copied keys is shown.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

pub(super) const COMMANDS: &[Command] = &[command(
    &["make-mirror"],
    "[options] <destination>",
    "Copy keys to another cluster, and replicate their changes until interrupted",
    &[
        bytes_flag("prefix", "Copy only keys with this prefix"),
        number_flag(
            "rev",
            "Replicate changes starting at this revision. 0 copies the existing keys first",
        ),
        flag(
            "max-txn-ops",
            Kind::Unsigned,
            "128",
            "Maximum operations per transaction. Must not exceed the destination's --max-txn-ops. 0 means no limit",
        ),
        bytes_flag(
            "dest-prefix",
            "Prefix in the destination, in place of --prefix",
        ),
        boolean_flag(
            "no-dest-prefix",
            "Strip --prefix from the keys in the destination",
        ),
        bytes_flag("dest-cert", "Client certificate for the destination"),
        bytes_flag("dest-key", "Private key of --dest-cert"),
        bytes_flag(
            "dest-cacert",
            "CA bundle for verifying the destination's certificates. Defaults to the system's CAs",
        ),
        flag(
            "dest-insecure-transport",
            Kind::Boolean,
            "true",
            "Use plaintext for a destination without https://, unless TLS files are given",
        ),
        text_flag(
            "dest-user",
            "User name at the destination, or name:password. Prompts for a missing password",
        ),
        text_flag(
            "dest-password",
            "Password for --dest-user, which must then be just the name",
        ),
    ],
    |context| Box::pin(make_mirror(context)),
)];

/// The destination cluster, and how keys are mapped to it.
struct Mirror {
    destination: Client,
    prefix: Bytes,
    destination_prefix: Bytes,
    operations_max: usize,
    copied_key_count: Arc<AtomicU64>,
}

async fn make_mirror(context: Context) -> Result<(), Failure> {
    let destination = context
        .single_argument("make-mirror needs one argument: an endpoint of the destination")?;
    let destination = text(destination)?;
    let destination_prefix = context.arguments.key("dest-prefix");
    let no_prefix = context.arguments.boolean("no-dest-prefix");
    if no_prefix && !destination_prefix.is_empty() {
        return Err(Failure::bad_args(
            "--dest-prefix and --no-dest-prefix are mutually exclusive",
        ));
    }

    let options = context
        .options
        .destination(destination, &context.arguments)?;
    let source = context.waiting_client().await?;
    let prefix = context.arguments.key("prefix");
    let mirror = Mirror {
        destination: Client::waiting(&options).await?,
        destination_prefix: if destination_prefix.is_empty() && !no_prefix {
            prefix.clone()
        } else {
            destination_prefix
        },
        prefix,
        operations_max: match usize::try_from(context.arguments.number("max-txn-ops")) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(count) => count,
        },
        copied_key_count: Arc::default(),
    };

    let copied_key_count = Arc::clone(&mirror.copied_key_count);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            print_line(copied_key_count.load(Ordering::Relaxed).to_string());
        }
    });

    let start = match context.arguments.number("rev") {
        // An explicit start revision means that the keys have already been copied.
        revision if revision > 1 => revision,
        _ => mirror.copy_all(&source).await? + 1,
    };
    mirror.replicate(&source, start).await
}

impl Mirror {
    fn range(&self) -> (Bytes, Bytes) {
        keys::range(&self.prefix, None, true, false)
    }

    fn destination_key(&self, key: &Bytes) -> Bytes {
        match key.strip_prefix(&*self.prefix) {
            Some(rest) => [&*self.destination_prefix, rest].concat().into(),
            None => key.clone(),
        }
    }

    /// Copies all keys under the prefix as of the source cluster's current revision, and returns
    /// that revision.
    async fn copy_all(&self, source: &Client) -> Result<i64, Failure> {
        let (mut key, range_end) = self.range();
        let mut revision = 0;
        loop {
            let request = pb::RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                limit: PAGE_KEYS,
                revision,
                ..Default::default()
            };
            let response = source.kv().range(request).await?.into_inner();
            if revision == 0 {
                revision = response.header.as_ref().map_or(0, |header| header.revision);
            }
            for pair in &response.kvs {
                self.put(pair).await?;
            }
            let last = response.kvs.last().map(decode_pair);
            match (response.more, last) {
                (true, Some(last)) => key = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(revision),
            }
        }
    }

    async fn put(&self, pair: &EncodedKeyValue) -> Result<(), Failure> {
        let pair = decode_pair(pair);
        let request = pb::PutRequest {
            key: self.destination_key(&pair.key),
            value: pair.value,
            ..Default::default()
        };
        self.destination.kv().put(request).await?;
        self.copied_key_count.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Replicates the changes starting at a revision, with one transaction per revision.
    async fn replicate(&self, source: &Client, start_revision: i64) -> Result<(), Failure> {
        let (key, range_end) = self.range();
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..Default::default()
        };

        let mut responses = Watch::new(source, create);
        let mut next_revision = start_revision;
        loop {
            let response = responses.next().await.map_err(Failure::from);
            let response = response
                .and_then(|it| it.ok_or_else(|| Failure::error("the source ended the watch")));
            let response = response.map_err(|failure| with_resume_hint(failure, next_revision))?;
            if response.compact_revision != 0 {
                let hint = "empty the destination before you start again, because keys that were \
                            deleted in the meantime would stay there";
                return Err(
                    Failure::error(EtcdError::Compacted.text()).with_hint(Some(hint.into()))
                );
            }

            let mut operations = Vec::new();
            let mut last_revision = 0;
            for event in &response.events {
                let pair = event.kv.as_ref().map(decode_pair).unwrap_or_default();
                let is_new_revision = last_revision != 0 && pair.mod_revision > last_revision;
                if is_new_revision || operations.len() == self.operations_max {
                    self.commit(&mut operations, last_revision).await?;
                }
                last_revision = pair.mod_revision;

                let key = self.destination_key(&pair.key);
                let request = match event.r#type {
                    0 => Request::RequestPut(pb::PutRequest {
                        key,
                        value: pair.value,
                        ..Default::default()
                    }),
                    _ => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                        key,
                        ..Default::default()
                    }),
                };
                operations.push(pb::RequestOp {
                    request: Some(request),
                });
                self.copied_key_count.fetch_add(1, Ordering::Relaxed);
            }
            self.commit(&mut operations, last_revision).await?;
            next_revision = next_revision.max(last_revision + 1);
        }
    }

    /// Writes changes of one revision. A write whose response is lost is not repeated: the first
    /// attempt could still be applied later, and overwrite newer changes.
    async fn commit(
        &self,
        operations: &mut Vec<pb::RequestOp>,
        revision: i64,
    ) -> Result<(), Failure> {
        if operations.is_empty() {
            return Ok(());
        }
        let request = pb::TxnRequest {
            success: std::mem::take(operations),
            ..Default::default()
        };
        let result = self.destination.kv().txn(request).await;
        result.map_err(|status| with_resume_hint(status.into(), revision))?;
        Ok(())
    }
}

fn with_resume_hint(failure: Failure, revision: i64) -> Failure {
    failure.with_hint(Some(format!(
        "continue with --rev={revision}; without it, keys that were deleted in the meantime stay \
         in the destination"
    )))
}
