#!/usr/bin/env bash
# Enforces ingress NetworkPolicies on all nodes. Started by up.sh; runs until stopped.
#
# All nodes get the same nftables rules: packets to a Pod that a policy selects are dropped by
# default. Traffic from a node to its own Pods, such as probes, is allowed. `except` blocks and
# named ports are unsupported and rejected.
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

POLL_INTERVAL_SECONDS=1

# Renders the nftables table from the lists of Pods, NetworkPolicies and Namespaces.
render_ruleset() {
  jq -rs --arg ip "$([ "$IP_FAMILY" = ipv4 ] && echo ip || echo ip6)" '
    def matches($selector): (.metadata.labels // {}) as $labels |
      all($selector.matchLabels // {} | to_entries[]; $labels[.key] == .value) and
      all($selector.matchExpressions[]?; $labels[.key] as $value | any(.values[]?; . == $value) as $is_in |
        {In: $is_in, NotIn: ($is_in | not), Exists: ($value != null), DoesNotExist: ($value == null)}[.operator]);
    def addresses: map(.status.podIP) | unique;
    def set: "{ \(join(", ")) }";

    map(.items) as [$all, $policies, $namespaces] |
    [$all[] | select(.status.podIP and .spec.hostNetwork != true and (.status.phase | IN("Pending", "Running")))] as $pods |
    # The addresses that a policy peer resolves to.
    def sources($namespace): . as $peer |
      if .ipBlock then if .ipBlock.except then error("except is not supported") else [.ipBlock.cidr] end else
        [$namespaces[] | select(if $peer.namespaceSelector then matches($peer.namespaceSelector) else .metadata.name == $namespace end)
          | .metadata.name] as $names |
        [$pods[] | select((.metadata.namespace | IN($names[])) and matches($peer.podSelector // {}))] | addresses
      end;
    def port: (.protocol // "TCP" | ascii_downcase) + if .port then
        if .port | type == "string" then error("named ports are not supported") else
          " dport \(.port)" + if .endPort then "-\(.endPort)" else "" end end
      else " dport 0-65535" end;

    [$policies[] | select(.spec.policyTypes | index("Ingress")) | .metadata.namespace as $namespace | .spec.podSelector as $selector |
      .targets = ([$pods[] | select(.metadata.namespace == $namespace and matches($selector))] | addresses) | select(.targets != [])] as $policies |
    ([$policies[].targets[]] | unique) as $isolated |
    "table inet policies", "delete table inet policies", "table inet policies {",
    "chain accepted {",
    ($policies[] | .targets as $targets | .metadata.namespace as $namespace | .spec.ingress[]? |
      (if .from then ([.from[] | sources($namespace)[]] | unique | if . == [] then empty else " \($ip) saddr \(set)" end) else "" end) as $from |
      (if .ports then .ports[] | " " + port else "" end) as $port | "\($ip) daddr \($targets | set)\($from)\($port) accept"),
    "}",
    "chain forward {", "type filter hook forward priority 0;", "ct state established,related accept",
    (select($isolated != []) | "\($ip) daddr \($isolated | set) jump accepted", "\($ip) daddr \($isolated | set) drop"),
    "}", "}"'
}

applied=
while sleep "$POLL_INTERVAL_SECONDS"; do
  lists=$(api /api/v1/pods /apis/networking.k8s.io/v1/networkpolicies /api/v1/namespaces) || continue
  ruleset=$(render_ruleset <<<"$lists") || continue
  [ "$applied" != "$ruleset" ] || continue

  for node in $(seq "$NODES"); do in_node "$node" nft -f - <<<"$ruleset" || continue 2; done
  applied=$ruleset
done
