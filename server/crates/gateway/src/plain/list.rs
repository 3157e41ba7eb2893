//! Key ranges: GET with pagination, DELETE of a prefix.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, header};
use metastore_grpc::in_process::LocalService;
use metastore_grpc::rpc;
use metastore_proto::KeyValue;
use metastore_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse,
};
use metastore_revision_model::{key_encoding, prefix_range};
use prost::Message;
use serde_json::{Map, Value, json};

use super::conditions::Conditions;
use super::problem::Problem;
use super::query::Query;
use super::{HandlerResult, RequestContext, set_revision};

const PAGE_ITEMS_DEFAULT: i64 = 100;
const PAGE_ITEMS_MAX: i64 = 1000;
/// The maximum number of keys on a page that includes values. The limit is lower because a value
/// may be 1.5 MiB.
const PAGE_ITEMS_WITH_VALUES_MAX: i64 = 100;

impl<S: LocalService> RequestContext<S> {
    pub(super) async fn handle_keys(&self) -> HandlerResult {
        self.check_method(&[Method::GET, Method::HEAD, Method::DELETE])?;
        if self.parts.method == Method::DELETE {
            return self.delete_prefix().await;
        }
        if self.accepts_event_stream() {
            let query = Query::parse(&self.parts.uri, &["prefix", "since"])?;
            let (key, range_end) = prefix_range(query.bytes("prefix").unwrap_or_default());
            return self.stream_events(key, range_end, &query).await;
        }
        self.list().await
    }

    async fn list(&self) -> HandlerResult {
        let parameters = [
            "prefix",
            "after",
            "limit",
            "revision",
            "values",
            "serializable",
        ];
        let query = Query::parse(&self.parts.uri, &parameters)?;
        let prefix = query.bytes("prefix").unwrap_or_default();
        let with_values = query.flag("values")?;
        let limit_max = if with_values {
            PAGE_ITEMS_WITH_VALUES_MAX
        } else {
            PAGE_ITEMS_MAX
        };
        let limit = query
            .integer("limit", 1)?
            .unwrap_or(PAGE_ITEMS_DEFAULT)
            .min(limit_max);

        let (mut key, range_end) = prefix_range(prefix);
        if let Some(after) = query.bytes("after") {
            if !after.starts_with(prefix) {
                return Err(Problem::bad_request("`after` must begin with `prefix`"));
            }
            key = Bytes::from([after, b"\0"].concat());
        }

        let serializable = query.flag("serializable")?;
        let request = RangeRequest {
            key,
            range_end,
            limit,
            revision: query.integer("revision", 0)?.unwrap_or(0),
            serializable,
            keys_only: !with_values,
            ..Default::default()
        };

        let response = self.range(&request).await?;
        let bytes = response.encoded_len();
        let prefix = prefix.to_vec();
        self.convert(bytes, move || page(&prefix, &request, &response))
            .await
    }

    async fn delete_prefix(&self) -> HandlerResult {
        let query = Query::parse(&self.parts.uri, &["prefix"])?;
        let prefix = query.bytes("prefix").unwrap_or_default();
        if prefix.is_empty() {
            return Err(Problem::bad_request("a non-empty prefix is required"));
        }
        if !Conditions::parse(&self.parts.headers)?.is_empty() {
            return Err(Problem::bad_request(
                "If-Match and If-None-Match only apply to a single key",
            ));
        }
        let (key, range_end) = prefix_range(prefix);
        let request = DeleteRangeRequest {
            key,
            range_end,
            ..Default::default()
        };
        let delete_response: DeleteRangeResponse = self
            .client
            .unary(rpc::DELETE_RANGE.path(), &request)
            .await?;
        let revision = delete_response.header.map_or(0, |header| header.revision);
        let body = json!({ "deleted": delete_response.deleted, "revision": revision });
        let mut response = super::json(StatusCode::OK, body.to_string().into());
        set_revision(response.headers_mut(), revision);
        Ok(response)
    }
}

/// Converts the response to a list request.
fn page(prefix: &[u8], request: &RangeRequest, response: &RangeResponse) -> HandlerResult {
    let with_values = !request.keys_only;
    let store_revision = response.header.map_or(0, |header| header.revision);
    // All pages are read at the revision of the first one.
    let revision = if request.revision > 0 {
        request.revision
    } else {
        store_revision
    };

    let pairs: Vec<KeyValue> = response
        .kvs
        .iter()
        .map(|pair| pair.decode())
        .collect::<Result<_, _>>()?;
    let item_count = i64::try_from(pairs.len()).unwrap_or(i64::MAX);

    let mut page = Map::new();
    page.insert("revision".into(), revision.into());
    page.insert("remaining".into(), (response.count - item_count).into());
    page.insert(
        "items".into(),
        pairs.iter().map(|kv| kv_to_json(kv, with_values)).collect(),
    );

    let next = if response.more
        && let Some(last) = pairs.last()
    {
        let mut url = next_page_url(prefix, &last.key, revision, request.limit, with_values);
        if request.serializable {
            url.push_str("&serializable=true");
        }
        Some(url)
    } else {
        None
    };
    if let Some(next) = &next {
        page.insert("next".into(), next.clone().into());
    }

    let mut response = super::json(StatusCode::OK, Value::Object(page).to_string().into());
    let headers = response.headers_mut();
    set_revision(headers, store_revision);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    if let Some(next) = next
        && let Ok(link) = HeaderValue::from_str(&format!("<{next}>; rel=\"next\""))
    {
        headers.insert(header::LINK, link);
    }
    Ok(response)
}

fn next_page_url(prefix: &[u8], last: &[u8], revision: i64, limit: i64, values: bool) -> String {
    let mut next = format!(
        "{}?prefix={}&after={}&revision={revision}&limit={limit}",
        super::KEYS_PATH,
        key_encoding::encode(prefix),
        key_encoding::encode(last)
    );
    if values {
        next.push_str("&values=true");
    }
    next
}

/// Converts a key-value pair to JSON. The key is percent-encoded, so appending it to `/kv/` gives
/// its URL.
pub(super) fn kv_to_json(pair: &KeyValue, include_value: bool) -> Value {
    let mut item = json!({
        "key": key_encoding::encode(&pair.key),
        "create_revision": pair.create_revision,
        "mod_revision": pair.mod_revision,
        "version": pair.version,
    });
    if pair.lease != 0 {
        // Lease IDs exceed the precision of JavaScript's numbers.
        item["lease"] = pair.lease.to_string().into();
    }
    if include_value {
        item["value"] = STANDARD.encode(&pair.value).into();
    }
    item
}
