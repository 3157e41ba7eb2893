//! Queries the members: login, status, member list and alarms.

use std::collections::BTreeMap;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use metastore_cli::text_file;
use metastore_operator_api::{ClientTlsMode, MirrorStatus, names};
use metastore_operator_core::{LoginState, MemberObservation, Probe, StorageState};
use metastore_operator_resources::{CONFIG_FILE, Cluster, client_tls_mode};

use super::secrets::Passwords;
use crate::context::Context;
use crate::member_client::{CallError, MemberClient, TlsFiles, fingerprint};

pub(crate) fn member_clients(
    context: &Context,
    cluster: &Cluster<'_>,
    members: &[MemberObservation],
    pods: &BTreeMap<String, Pod>,
    config_maps: &BTreeMap<String, ConfigMap>,
    tls: Option<&TlsFiles>,
) -> BTreeMap<String, MemberClient> {
    members
        .iter()
        .filter_map(|member| {
            let pod = pods.get(&names::pod(&member.name))?;
            let address = pod.status.as_ref()?.pod_ip.clone()?;
            let address = if address.contains(':') {
                format!("[{address}]")
            } else {
                address
            };

            // Use the URL scheme from the member's own config, which may lag behind the spec.
            // Prefer TLS if the member serves both TLS and plaintext.
            let is_encrypted = tls_mode(&member.name, config_maps)
                .map(|mode| mode.is_encrypted())
                .unwrap_or(cluster.spec.tls.client.mode().is_encrypted());
            let (scheme, tls) = if is_encrypted {
                ("https", tls)
            } else {
                ("http", None)
            };

            let url = format!("{scheme}://{address}:{}", context.client_port);
            let host = cluster.host(&member.name);
            let connect = || MemberClient::new(&url, &host, tls).ok();

            let client = match &context.cached_pass {
                None => connect()?,
                Some(cached_pass) => {
                    let kept = cached_pass.session.clients.get(&member.name);
                    let kept = kept.filter(|client| client.connects_to(&url, &host, tls));
                    kept.cloned()
                        .or_else(connect)?
                        .for_cached_pass(&cached_pass.canceller)
                }
            };
            Some((member.name.clone(), client))
        })
        .collect()
}

/// Whether a member's config enables client TLS. `None` if the config is missing or unreadable.
pub(crate) fn tls_mode(
    member: &str,
    config_maps: &BTreeMap<String, ConfigMap>,
) -> Option<ClientTlsMode> {
    let file = config_maps.get(member)?.data.as_ref()?.get(CONFIG_FILE)?;
    client_tls_mode(file)
}

/// Like [`log_in`], but a cached pass keeps the token of its session for as long as that is valid.
pub(crate) async fn resume_or_log_in(
    context: &Context,
    cluster: &Cluster<'_>,
    passwords: &Passwords,
    clients: &mut BTreeMap<String, MemberClient>,
) -> (Option<bool>, LoginState) {
    if let Some(cached_pass) = &context.cached_pass
        && let Some((known_passwords, token)) = &cached_pass.session.login
        && *known_passwords == fingerprint(passwords)
        && let Some(client) = cached_pass
            .session
            .clients
            .keys()
            .find_map(|name| clients.get(name))
    {
        match client
            .with_token(Some(token.clone()))
            .is_auth_enabled()
            .await
        {
            Ok(true) => {
                for client in clients.values_mut() {
                    *client = client.with_token(Some(token.clone()));
                }
                return (Some(true), LoginState::Operator);
            }
            Ok(false) | Err(CallError::Rejected(_)) => {}
            // A login would take long to time out on a dead connection.
            Err(_) => context.require_live().await,
        }
    }
    log_in(cluster, passwords, clients).await
}

/// Authenticates the clients, trying each known password. Returns whether the cluster has auth
/// enabled (`None` if unknown), and which credentials were accepted.
async fn log_in(
    cluster: &Cluster<'_>,
    passwords: &Passwords,
    clients: &mut BTreeMap<String, MemberClient>,
) -> (Option<bool>, LoginState) {
    let Passwords {
        operator,
        desired_root,
        applied_root,
        root_secret_version: _,
    } = passwords;

    // Even an empty password reveals whether authentication is enabled.
    let has_no_password = operator.is_none() && desired_root.is_none();
    let empty_password = (has_no_password && cluster.spec.auth.is_enabled()).then(String::new);
    let operator_login = if desired_root.is_some() && desired_root != applied_root {
        LoginState::RootPasswordChanged
    } else {
        LoginState::Operator
    };
    // A reset or a restore gives root the password as read from a file. The operator logs in with
    // that, and then sets the Secret's exact value, which clients use. It must not do so to a
    // password that a mirror has taken over from its source.
    let owns_root = cluster.spec.bootstrap.mirror.is_none() || applied_root.is_some();
    let root_from_file = desired_root
        .as_deref()
        .filter(|_| owns_root)
        .and_then(|password| text_file::password(password.as_bytes()).ok())
        .filter(|password| Some(password) != desired_root.as_ref());
    let attempts = [
        (names::OPERATOR_USER, operator, operator_login),
        ("root", desired_root, LoginState::OnlyRoot),
        ("root", applied_root, LoginState::OnlyRoot),
        ("root", &root_from_file, LoginState::OnlyRoot),
        ("root", &empty_password, LoginState::Rejected),
    ];

    let mut is_auth_enabled = None;
    // `OnlyRoot` and `Rejected` trigger password resets, so a transient failure must not count as a
    // rejection.
    let mut all_rejected = true;
    'attempts: for (user, password, mut login) in attempts {
        let Some(password) = password else { continue };
        for client in clients.values() {
            match client.log_in(user, password).await {
                Ok(None) => return (Some(false), LoginState::Unknown),
                Ok(Some(token)) => {
                    let (desired, from_file) = (desired_root.as_deref(), root_from_file.as_deref());
                    if login == LoginState::Operator
                        && has_root_from_file(client, desired, from_file).await
                    {
                        login = LoginState::RootPasswordChanged;
                    }
                    for client in clients.values_mut() {
                        *client = client.with_token(Some(token.clone()));
                    }
                    return (
                        Some(true),
                        if all_rejected {
                            login
                        } else {
                            LoginState::Unknown
                        },
                    );
                }
                Err(error) if error.is_password_rejected() => {
                    is_auth_enabled = Some(true);
                    // The other members would reject this password too.
                    continue 'attempts;
                }
                Err(_) => {}
            }
        }
        all_rejected = false;
    }

    let is_locked_out = all_rejected && is_auth_enabled == Some(true);
    (
        is_auth_enabled,
        if is_locked_out {
            LoginState::Rejected
        } else {
            LoginState::Unknown
        },
    )
}

/// Whether root has the password `from_file` instead of `desired`. The operator's own user survives
/// an in-place restore, so its login does not reveal that.
async fn has_root_from_file(
    client: &MemberClient,
    desired: Option<&str>,
    from_file: Option<&str>,
) -> bool {
    let Some((desired, from_file)) = desired.zip(from_file) else {
        return false;
    };
    let login = client.log_in("root", desired).await;
    login.is_err_and(|error| error.is_password_rejected())
        && client.log_in("root", from_file).await.is_ok()
}

pub(crate) async fn probe(
    members: &mut [MemberObservation],
    clients: &BTreeMap<String, MemberClient>,
) {
    let probes = members.iter().map(|member| async {
        match clients.get(&member.name) {
            None => (Probe::Skipped, StorageState::Unknown),
            Some(client) => match client.status().await {
                Ok((response, storage)) => (Probe::Responded(response), storage),
                Err(error) => (Probe::Failed(error.to_string()), StorageState::Unknown),
            },
        }
    });
    let probes = join_all(probes).await;
    for (member, probe) in members.iter_mut().zip(probes) {
        (member.probe, member.storage) = probe;
    }
    probe_through_peers(members, clients).await;
}

/// A member closes its client port while repairing its storage, so query its status through its
/// peers.
async fn probe_through_peers(
    members: &mut [MemberObservation],
    clients: &BTreeMap<String, MemberClient>,
) {
    let peers = members
        .iter()
        .filter(|member| member.probe.response().is_some());
    let peers: Vec<_> = peers
        .filter_map(|member| clients.get(&member.name))
        .collect();
    let peers = &peers;
    let failed = members
        .iter_mut()
        .filter(|member| matches!(member.probe, Probe::Failed(_)));
    let probes = failed.map(|member| async move {
        if let Some(id) = member.recorded_id {
            let reports = join_all(peers.iter().map(|peer| peer.peer_storage_state(id))).await;
            member.storage = reports.into_iter().flatten().next().unwrap_or_default();
        }
    });
    join_all(probes.collect::<Vec<_>>()).await;
}

/// Fetches the member list and alarms from the first member that can serve them. If the alarms
/// cannot be fetched, takes them from the status of the most up-to-date member: a lagging member
/// may still report an alarm that was disarmed.
pub(crate) async fn list_members_and_alarms(
    members: &[MemberObservation],
    clients: &BTreeMap<String, MemberClient>,
) -> (
    Option<Vec<metastore_operator_core::ListedMember>>,
    Vec<metastore_operator_core::Alarm>,
) {
    // Try voters first, since learners reject these requests.
    let mut candidates: Vec<_> = members
        .iter()
        .filter_map(|member| Some((member.probe.response()?, clients.get(&member.name)?)))
        .collect();
    candidates.sort_by_key(|(response, _)| response.is_learner);
    let responses = members.iter().filter_map(|member| member.probe.response());
    let freshest = responses.max_by_key(|response| response.raft_applied_index);
    let status_alarms = freshest
        .map(|response| response.alarms.clone())
        .unwrap_or_default();
    for (response, client) in candidates {
        match client.members().await {
            Ok(list) => return (Some(list), client.alarms().await.unwrap_or(status_alarms)),
            Err(error) => {
                tracing::info!(%error, "MemberList failed on member {:x}", response.member_id);
            }
        }
    }
    (None, status_alarms)
}

/// Asks the leader of a cluster that is configured as a mirror, or is one. Returns `None` without a
/// response, and `Some(None)` if the leader responds that its data is not that of a mirror.
pub(crate) async fn mirror_status(
    cluster: &Cluster<'_>,
    members: &[MemberObservation],
    clients: &BTreeMap<String, MemberClient>,
) -> Option<Option<MirrorStatus>> {
    let leader = members.iter().find_map(|member| {
        let response = member.probe.response()?;
        (response.leader_id == response.member_id).then_some((member, response))
    });
    let (leader, response) = leader?;
    if cluster.spec.bootstrap.mirror.is_none() && !response.is_mirroring {
        return None;
    }
    clients.get(&leader.name)?.mirror_status().await.ok()
}
