//! `/debug/vars` and, with `--enable-pprof`, `/debug/pprof/`.

use http::{Request, StatusCode};
use metastore_grpc::http_response::{HttpResponse, text};
use metastore_grpc::profiles;
use metastore_member::Member;
use metastore_proto::MemberId;
use metastore_telemetry::metrics::process;
use serde_json::json;

pub(super) async fn profile(request: &Request<()>) -> HttpResponse {
    let name = request
        .uri()
        .path()
        .strip_prefix(profiles::PATH)
        .unwrap_or_default();
    profiles::handle(name, request.uri().query().unwrap_or_default()).await
}

/// etcd's expvar variables, where MetaStore has an equivalent.
pub(super) fn variables(member: &Member) -> HttpResponse {
    let status = member.replication.status();
    let to_etcd_index = |index: u64| index + 1;
    let applied = member.applied_index();
    let committed = status
        .committed
        .map_or(0, |last| to_etcd_index(last.index.0));
    let state = match (
        member.replication.is_leader(),
        status.is_learner,
        status.leader,
    ) {
        (true, _, _) => "StateLeader",
        (_, true, _) => "StateLearner",
        (_, _, None) => "StateCandidate",
        _ => "StateFollower",
    };

    let hex = |id: MemberId| format!("{id:x}");
    let progress: serde_json::Map<_, _> = member
        .replication
        .consensus
        .progress()
        .into_iter()
        .map(|peer| {
            let matched = peer.matched.map_or(0, |last| to_etcd_index(last.index.0));
            (hex(peer.id), json!({ "match": matched }))
        })
        .collect();

    let body = json!({
        "cmdline": process::command_line(),
        "file_descriptor_limit": process::open_files_max(),
        "memory": { "resident_bytes": process::resident_bytes() },
        "raft.status": {
            "id": hex(member.replication.member_id),
            "term": status.term.0,
            "commit": committed.max(applied),
            "lead": hex(status.leader.unwrap_or_default()),
            "raftState": state,
            "applied": applied,
            "progress": progress,
        },
    });
    text(
        StatusCode::OK,
        "application/json; charset=utf-8",
        format!("{body:#}\n"),
    )
}
