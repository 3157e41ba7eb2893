//! The Cluster service. Headers have revision 0, as in etcd's `ClusterServer.header`.

use metastore_member::cluster::changes::parse_peer_urls;
use metastore_proto::MemberId;
use metastore_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use metastore_proto::internal::MemberRecord;
use tonic::Status;

use crate::admission::Call;

fn header(call: &Call) -> Option<ResponseHeader> {
    Some(call.keyspace().header_at(0))
}

fn to_member(record: MemberRecord) -> Member {
    Member {
        id: record.id,
        name: record.name,
        peer_ur_ls: record.peer_urls,
        client_ur_ls: record.client_urls,
        is_learner: record.is_learner,
    }
}

fn to_members(records: Vec<MemberRecord>) -> Vec<Member> {
    records.into_iter().map(to_member).collect()
}

/// As in etcd's `ClusterServer.MemberAdd`, invalid URLs are reported before a missing permission.
pub async fn add(call: &Call, request: MemberAddRequest) -> Result<MemberAddResponse, Status> {
    parse_peer_urls(&request.peer_ur_ls)?;
    call.keyspace().check_admin(&call.credentials).await?;
    let (member, members) = call
        .member()
        .add_member(&request.peer_ur_ls, request.is_learner)
        .await?;
    Ok(MemberAddResponse {
        header: header(call),
        member: Some(to_member(member)),
        members: to_members(members),
    })
}

pub async fn remove(
    call: &Call,
    MemberRemoveRequest { id }: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, Status> {
    let members = call.member().remove_member(MemberId(id)).await?;
    Ok(MemberRemoveResponse {
        header: header(call),
        members: to_members(members),
    })
}

pub async fn update(
    call: &Call,
    MemberUpdateRequest { id, peer_ur_ls }: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, Status> {
    let members = call
        .member()
        .update_member(MemberId(id), peer_ur_ls)
        .await?;
    Ok(MemberUpdateResponse {
        header: header(call),
        members: to_members(members),
    })
}

pub async fn list(
    call: &Call,
    MemberListRequest { linearizable }: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    if linearizable {
        call.member().replication.linearize().await?;
    }
    call.keyspace()
        .check_authenticated(&call.credentials)
        .await?;
    Ok(MemberListResponse {
        header: header(call),
        members: to_members(call.member().member_list.list()),
    })
}

pub async fn promote(
    call: &Call,
    MemberPromoteRequest { id }: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, Status> {
    let members = call.member().promote_member(MemberId(id)).await?;
    Ok(MemberPromoteResponse {
        header: header(call),
        members: to_members(members),
    })
}
