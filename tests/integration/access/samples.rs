//! For each route, requests that would read or change something if they were permitted.

use metastore_api::routes::Route;
use metastore_grpc::in_process::one_message;
use metastore_grpc::{Rpc, rpc};
use metastore_proto::etcdserverpb as pb;
use metastore_proto::v3electionpb::{LeaderKey, ResignRequest};
use metastore_tests::raw_http::HttpRequest;
use tonic::body::Body;

use super::LEASE;

/// The prefix `secret/`. The key also suits a put.
pub const JSON_RANGE: &str = r#"{"key":"c2VjcmV0Lw==","range_end":"c2VjcmV0MA=="}"#;

pub fn grpc(rpc: &Rpc) -> Body {
    let key = bytes::Bytes::from("secret/");
    let range_end = bytes::Bytes::from("secret0");

    match rpc.names().1 {
        "Range" | "RangeStream" | "DeleteRange" => one_message(&pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        }),
        "Txn" => one_message(&crate::support::put_txn(
            ["secret/known".into()].into_iter(),
            0,
        )),
        "Watch" if rpc.path() == rpc::WATCH.path() => {
            let create = pb::WatchCreateRequest {
                key,
                range_end,
                start_revision: 1,
                ..Default::default()
            };
            one_message(&pb::WatchRequest::create(create))
        }
        "LeaseRevoke" | "LeaseKeepAlive" | "LeaseTimeToLive" => {
            one_message(&pb::LeaseTimeToLiveRequest {
                id: LEASE,
                keys: true,
            })
        }

        "MemberAdd" => {
            let peer_ur_ls = vec!["http://127.0.0.1:1".into()];
            one_message(&pb::MemberAddRequest {
                peer_ur_ls,
                is_learner: true,
            })
        }
        "Alarm" => one_message(&pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            alarm: pb::AlarmType::Nospace.into(),
            member_id: 1,
        }),
        "UserChangePassword" | "UserAdd" => {
            let name = "root".into();
            let password = "stolen".into();
            one_message(&pb::AuthenticateRequest { name, password })
        }

        "Proclaim" | "Resign" => {
            let key = "secret/known".into();
            let leader = LeaderKey {
                name: "secret".into(),
                key,
                rev: 2,
                lease: LEASE,
            };
            one_message(&ResignRequest {
                leader: Some(leader),
            })
        }

        // The first field of these is a name or a key.
        "Put" | "Unlock" => one_message(&"secret/known".to_owned()),
        "Lock" | "Campaign" | "Leader" | "Observe" => one_message(&"secret".to_owned()),
        name if name.starts_with("User") || name.starts_with("Role") => {
            one_message(&"root".to_owned())
        }
        _ => one_message(&()),
    }
}

pub fn http(route: &Route) -> Vec<HttpRequest> {
    let each_method = |methods: &[&str], target: &str| {
        methods
            .iter()
            .map(|method| HttpRequest::new(method, target))
            .collect()
    };
    match route.path {
        "/v3/*" => [
            "kv/range",
            "kv/put",
            "kv/deleterange",
            "auth/disable",
            "maintenance/snapshot",
        ]
        .map(|path| HttpRequest::new("POST", &format!("/v3/{path}")).body(JSON_RANGE))
        .into(),
        "/kv" => vec![
            HttpRequest::new("GET", "/kv?prefix=&values=true"),
            HttpRequest::new("DELETE", "/kv?prefix=secret/"),
        ],
        "/kv/*" => each_method(&["GET", "PUT", "DELETE"], "/kv/secret/known"),
        "/leases" => each_method(&["POST"], "/leases?ttl=60"),
        "/leases/*" => each_method(&["GET", "DELETE"], &format!("/leases/{LEASE}")),
        "/" => vec![HttpRequest::new("GET", "/").header("Accept", "text/html")],
        "/ui/*" => each_method(&["GET"], "/ui/index.html"),
        "/livez/*" | "/readyz/*" => {
            each_method(&["GET"], &route.path.replace('*', "serializable_read"))
        }
        "/debug/pprof/*" => each_method(&["GET"], "/debug/pprof/"),
        path => {
            assert!(!path.contains('*'), "add a sample for {path}");
            let separator = if path.contains('?') { '&' } else { '?' };
            let method = if path.starts_with("/v3/") {
                "POST"
            } else {
                "GET"
            };
            each_method(
                &[method],
                &format!("{path}{separator}prefix=secret/&key=secret/known"),
            )
        }
    }
}
