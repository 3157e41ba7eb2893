//! Handlers that grant, read, renew and revoke leases.

use http::{Method, StatusCode, header};
use metastore_grpc::in_process::{LocalService, one_message};
use metastore_grpc::rpc;
use metastore_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use metastore_revision_model::key_encoding;
use prost::Message;
use serde_json::{Value, json};

use super::problem::Problem;
use super::query::Query;
use super::{HandlerResult, RequestContext, empty_response};

fn lease_not_found() -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "the lease does not exist")
}

fn ok(body: &Value) -> HandlerResult {
    Ok(super::json(StatusCode::OK, body.to_string().into()))
}

impl<S: LocalService> RequestContext<S> {
    pub(super) async fn handle_leases(&self, path: &str) -> HandlerResult {
        let Some(rest) = path.strip_prefix(super::LEASE_PREFIX) else {
            self.check_method(&[Method::POST])?;
            return self.grant().await;
        };
        let (id, action) = match rest.split_once('/') {
            Some((id, action)) => (id, Some(action)),
            None => (rest, None),
        };
        let id = id.parse::<i64>().map_err(|_| lease_not_found())?;
        match action {
            None => {
                self.check_method(&[Method::GET, Method::HEAD, Method::DELETE])?;
                Query::parse(&self.parts.uri, &[])?;
                if self.parts.method == Method::DELETE {
                    return self.revoke(id).await;
                }
                self.time_to_live(id).await
            }
            Some("keepalive") => {
                self.check_method(&[Method::POST])?;
                Query::parse(&self.parts.uri, &[])?;
                self.keep_alive(id).await
            }
            Some(_) => Err(Problem::new(
                StatusCode::NOT_FOUND,
                "unknown lease subresource",
            )),
        }
    }

    async fn grant(&self) -> HandlerResult {
        let query = Query::parse(&self.parts.uri, &["ttl"])?;
        let ttl = query.integer("ttl", 1)?.ok_or_else(|| {
            Problem::bad_request("query parameter \"ttl\" is required, in seconds")
        })?;
        let request = LeaseGrantRequest { ttl, id: 0 };
        let granted: LeaseGrantResponse =
            self.client.unary(rpc::LEASE_GRANT.path(), &request).await?;
        let body = json!({ "id": granted.id.to_string(), "ttl": granted.ttl });
        let mut response = super::json(StatusCode::CREATED, body.to_string().into());
        if let Ok(location) = format!("{}{}", super::LEASE_PREFIX, granted.id).parse() {
            response.headers_mut().insert(header::LOCATION, location);
        }
        Ok(response)
    }

    async fn time_to_live(&self, id: i64) -> HandlerResult {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let lease: LeaseTimeToLiveResponse = self
            .client
            .unary(rpc::LEASE_TIME_TO_LIVE.path(), &request)
            .await?;
        if lease.ttl < 0 {
            return Err(lease_not_found());
        }
        self.convert(lease.encoded_len(), move || {
            let keys: Vec<String> = lease
                .keys
                .iter()
                .map(|key| key_encoding::encode(key))
                .collect();
            ok(&json!({
                "id": id.to_string(),
                "ttl": lease.ttl,
                "granted_ttl": lease.granted_ttl,
                "keys": keys,
            }))
        })
        .await
    }

    async fn keep_alive(&self, id: i64) -> HandlerResult {
        let request = one_message(&LeaseKeepAliveRequest { id });
        let mut responses = self
            .client
            .call(rpc::LEASE_KEEP_ALIVE.path(), request)
            .await;
        let message = responses.single_message().await?;
        let renewed = LeaseKeepAliveResponse::decode(message)?;
        if renewed.ttl <= 0 {
            return Err(lease_not_found());
        }
        ok(&json!({ "id": id.to_string(), "ttl": renewed.ttl }))
    }

    async fn revoke(&self, id: i64) -> HandlerResult {
        let request = LeaseRevokeRequest { id };
        let _: LeaseRevokeResponse = self
            .client
            .unary(rpc::LEASE_REVOKE.path(), &request)
            .await?;
        Ok(empty_response(StatusCode::NO_CONTENT))
    }
}
