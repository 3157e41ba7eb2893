//! Node topology: where members run, where new ones could run, and which PVs have no usable node.

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, Taint, Toleration};
use metastore_operator_api::{ClusterSpec, Spread};

use crate::classify::voters;
use crate::observation::{MemberObservation, NodeObservation, Observation};
use crate::queries::voting_members;
use crate::quorum::quorum;
use crate::step::Context;

/// The topology key whose domains are single nodes.
pub(crate) const HOSTNAME: &str = "kubernetes.io/hostname";

/// A failure domain (node or zone) that hosts a quorum.
pub(crate) struct FailureDomain<'a> {
    pub(crate) key: &'a str,
    pub(crate) value: &'a str,
    pub(crate) members: Vec<&'a MemberObservation>,
}

/// Returns a node's value for a topology key. The hostname is known even if the operator lacks
/// permission to read nodes.
fn domain_of<'a>(observed: &'a Observation, node: &'a str, key: &str) -> Option<&'a str> {
    if key == HOSTNAME {
        return Some(node);
    }
    let node = observed
        .nodes
        .iter()
        .find(|candidate| candidate.name == node)?;
    node.labels.get(key).map(String::as_str)
}

fn voters_in<'a>(observed: &'a Observation, key: &str, value: &str) -> Vec<&'a MemberObservation> {
    let is_inside = |member: &&MemberObservation| {
        let node = member.pod.as_ref().and_then(|pod| pod.node.as_deref());
        node.and_then(|node| domain_of(observed, node, key)) == Some(value)
    };
    voting_members(observed).filter(is_inside).collect()
}

/// Returns how many voters are in each of a member's failure domains, its node last.
pub(crate) fn voters_in_same_domains(
    context: &Context<'_>,
    member: &MemberObservation,
) -> Vec<usize> {
    let observed = context.observed;
    let node = member.pod.as_ref().and_then(|pod| pod.node.as_deref());
    let count = |key: &str| {
        let domain = node.and_then(|node| domain_of(observed, node, key));
        domain.map_or(0, |value| voters_in(observed, key, value).len())
    };

    let zones = context
        .spec
        .pods
        .topology_keys
        .iter()
        .filter(|key| *key != HOSTNAME);
    zones
        .map(String::as_str)
        .chain([HOSTNAME])
        .map(count)
        .collect()
}

/// Returns the domains that host a quorum, nodes first. A zone is ignored if it is the only one.
pub(crate) fn domains_with_quorum<'a>(context: &Context<'a>) -> Vec<FailureDomain<'a>> {
    let observed = context.observed;
    let pods = &context.spec.pods;
    let voters = voters(observed).len();
    if pods.spread == Spread::Off || voters < 3 {
        return Vec::new();
    }

    let quorum_domain = |key: &'a String| {
        let nodes = observed
            .members
            .iter()
            .filter_map(|member| member.pod.as_ref()?.node.as_deref());
        let domain = nodes
            .filter_map(|node| domain_of(observed, node, key))
            .map(|value| FailureDomain {
                key,
                value,
                members: voters_in(observed, key, value),
            })
            .find(|domain| domain.members.len() >= quorum(voters))?;
        let mut values = observed
            .nodes
            .iter()
            .filter_map(|node| node.labels.get(key));
        (key == HOSTNAME || values.any(|value| value != domain.value)).then_some(domain)
    };

    let mut domains: Vec<_> = pods
        .topology_keys
        .iter()
        .filter_map(quorum_domain)
        .collect();
    domains.sort_by_key(|domain| domain.key != HOSTNAME);
    domains
}

/// Returns the nodes on which a new member could run. Affinity and free resources are left to the
/// scheduler.
fn eligible_nodes<'a>(context: &Context<'a>) -> impl Iterator<Item = &'a NodeObservation> {
    let pods = &context.spec.pods;
    context.observed.nodes.iter().filter(move |node| {
        let has_label = |(key, value)| node.labels.get::<String>(key) == Some(value);
        let is_tolerated = |taint: &Taint| {
            taint.effect == "PreferNoSchedule"
                || pods
                    .tolerations
                    .iter()
                    .any(|toleration| tolerates(toleration, taint))
        };
        !node.is_cordoned
            && pods.node_selector.iter().all(has_label)
            && node.taints.iter().all(is_tolerated)
    })
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let is_empty_or = |field: &Option<String>, expected: &str| {
        field
            .as_deref()
            .is_none_or(|text| text.is_empty() || text == expected)
    };
    let value_matches = toleration.operator.as_deref() == Some("Exists")
        || toleration.value.as_deref().unwrap_or("") == taint.value.as_deref().unwrap_or("");
    is_empty_or(&toleration.key, &taint.key)
        && is_empty_or(&toleration.effect, &taint.effect)
        && value_matches
}

/// Whether moving a member from this domain to another one would improve the spread.
pub(crate) fn can_rebalance(context: &Context<'_>, domain: &FailureDomain<'_>) -> bool {
    let values = eligible_nodes(context).filter_map(|node| match domain.key {
        HOSTNAME => Some(&node.name),
        key => node.labels.get(key),
    });
    let mut voter_counts = values.map(|value| voters_in(context.observed, domain.key, value).len());
    voter_counts.any(|count| count + 1 < domain.members.len())
}

/// Whether some node could host one more voter without then hosting a quorum.
pub(crate) fn has_spare_node(context: &Context<'_>) -> bool {
    let observed = context.observed;
    let voters = voters(observed).len();
    eligible_nodes(context).any(|node| {
        voters < 3 || voters_in(observed, HOSTNAME, &node.name).len() + 1 < quorum(voters)
    })
}

/// Whether a member has long been unable to start, because its volume is on a drained node.
///
/// The PodDisruptionBudget does not protect a member that is not ready yet. So a drain can evict a
/// learner, and then wait for it to become a voter.
pub(crate) fn is_stranded(context: &Context<'_>, member: &MemberObservation) -> bool {
    let unscheduled = member.pod.as_ref().filter(|pod| pod.node.is_none());
    let since = unscheduled.and_then(|pod| pod.started_at);

    since.is_some_and(|since| context.has_elapsed(since, context.timeouts.unhealthy_after))
        && is_volume_stranded(context.observed, member)
}

/// Whether every node that can mount the member's volume is cordoned or deleted, as when a local
/// PV's node is drained.
pub(crate) fn is_volume_stranded(observed: &Observation, member: &MemberObservation) -> bool {
    !observed.nodes.is_empty()
        && volume_nodes(observed, member).is_some_and(|nodes| nodes.iter().all(|n| n.is_cordoned))
}

impl Observation {
    /// Returns the `minAvailable` of the PodDisruptionBudget, or `None` if the cluster should have
    /// no budget.
    ///
    /// In a single-member cluster, a budget blocks all evictions. That is only useful for a local
    /// volume, which would be lost with its node: the drain then waits until the member has
    /// been replaced. If the operator cannot tell whether the volume is local, it protects the data.
    pub fn min_available(&self, spec: &ClusterSpec) -> Option<i32> {
        let voters = self
            .member_list
            .as_ref()
            .map_or(self.previous_status.voters, |list| {
                list.iter()
                    .map(|member| i32::from(!member.is_learner))
                    .sum()
            });
        let voters = voters.max(spec.replicas);
        let is_local = |member| self.are_nodes_hidden || is_volume_local(self, member);
        (spec.pdb.enabled && (voters > 1 || self.members.iter().any(is_local)))
            .then_some(voters / 2 + 1)
    }
}

/// Whether only one of several nodes can mount the member's volume, and no new node could.
fn is_volume_local(observed: &Observation, member: &MemberObservation) -> bool {
    let affinity = member
        .claim
        .as_ref()
        .and_then(|it| it.node_affinity.as_ref());
    let mut terms = affinity.into_iter().flat_map(|it| &it.node_selector_terms);

    observed.nodes.len() > 1
        && volume_nodes(observed, member).is_some_and(|nodes| nodes.len() == 1)
        && !terms.any(selects_whole_zones)
}

/// Whether the term matches every node of a zone or region. CSI drivers have their own labels for
/// those, such as `topology.ebs.csi.aws.com/zone`.
fn selects_whole_zones(term: &NodeSelectorTerm) -> bool {
    let is_zonal = |requirement: &NodeSelectorRequirement| {
        requirement.key.ends_with("/zone") || requirement.key.ends_with("/region")
    };
    let fields = term.match_fields.iter().flatten();
    fields
        .chain(term.match_expressions.iter().flatten())
        .all(is_zonal)
}

/// Returns the nodes that can mount the member's volume, or `None` if the volume has no node
/// affinity.
fn volume_nodes<'a>(
    observed: &'a Observation,
    member: &MemberObservation,
) -> Option<Vec<&'a NodeObservation>> {
    let terms = &member
        .claim
        .as_ref()?
        .node_affinity
        .as_ref()?
        .node_selector_terms;
    let nodes = observed.nodes.iter();
    Some(
        nodes
            .filter(|node| terms.iter().any(|term| term_matches_node(term, node)))
            .collect(),
    )
}

fn term_matches_node(term: &NodeSelectorTerm, node: &NodeObservation) -> bool {
    let is_satisfied = |requirement: &NodeSelectorRequirement, value: Option<&String>| {
        let is_listed = requirement
            .values
            .iter()
            .flatten()
            .any(|listed| Some(listed) == value);
        match requirement.operator.as_str() {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "DoesNotExist" => value.is_none(),
            // `Exists` and the comparisons: if in doubt, treat the volume as usable.
            _ => value.is_some(),
        }
    };
    // Kubernetes only supports the field `metadata.name` here.
    term.match_fields
        .iter()
        .flatten()
        .all(|field| is_satisfied(field, Some(&node.name)))
        && term
            .match_expressions
            .iter()
            .flatten()
            .all(|expression| is_satisfied(expression, node.labels.get(&expression.key)))
}
