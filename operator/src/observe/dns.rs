//! Finds out whether DNS is why a member is not serving. Members find each other by name, whereas
//! the operator uses their IP addresses, and would not notice an outage.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use metastore_operator_core::MemberObservation;
use metastore_operator_resources::Cluster;

use crate::member_client::MemberClient;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Looks up each member that has an IP address, and so a client, but is not ready.
pub(crate) async fn add_unresolved_hosts(
    cluster: &Cluster<'_>,
    members: &mut [MemberObservation],
    clients: &BTreeMap<String, MemberClient>,
) {
    // Outside of a Pod, no name of a member resolves.
    if std::env::var_os("KUBERNETES_SERVICE_HOST").is_none() {
        return;
    }

    let mut lookups = Vec::new();
    for member in members {
        let pod = member.pod.as_ref();
        if clients.contains_key(&member.name)
            && pod.is_some_and(|pod| !pod.is_ready && !pod.is_terminating)
        {
            lookups.push(look_up(cluster.host(&member.name), member));
        }
    }
    join_all(lookups).await;
}

async fn look_up(host: String, member: &mut MemberObservation) {
    let lookup = tokio::net::lookup_host((host.clone(), 0));
    if !matches!(
        tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await,
        Ok(Ok(_))
    ) {
        member.unresolved_host = Some(host);
    }
}
