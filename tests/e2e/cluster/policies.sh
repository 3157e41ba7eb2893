#!/usr/bin/env bash
# Enforces NetworkPolicies on all nodes. Started by up.sh; runs until stopped.
#
# All nodes get the same nftables rules: packets to or from a Pod that a policy selects are dropped
# by default. Traffic between a node and its own Pods, such as probes, is allowed. `except` blocks
# and named ports are unsupported and rejected.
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
    def peers($namespace): . as $peer |
      if .ipBlock then if .ipBlock.except then error("except is not supported") else [.ipBlock.cidr] end else
        [$namespaces[] | select(if $peer.namespaceSelector then matches($peer.namespaceSelector) else .metadata.name == $namespace end)
          | .metadata.name] as $names |
        [$pods[] | select((.metadata.namespace | IN($names[])) and matches($peer.podSelector // {}))] | addresses
      end;
    def port: (.protocol // "TCP" | ascii_downcase) + if .port then
        if .port | type == "string" then error("named ports are not supported") else
          " dport \(.port)" + if .endPort then "-\(.endPort)" else "" end end
      else " dport 0-65535" end;

    # The chain for one type of policy. $own and $other name the addresses of the Pod and of its
    # peer.
    def chain($type; $field; $own; $other):
      [$policies[] | select(.spec.policyTypes | index($type)) | .metadata.namespace as $namespace | .spec.podSelector as $selector |
        .targets = ([$pods[] | select(.metadata.namespace == $namespace and matches($selector))] | addresses) | select(.targets != [])] as $policies |
      "chain \($type) {", "type filter hook forward priority 0;", "ct state established,related accept",
      ($policies[] | .targets as $targets | .metadata.namespace as $namespace | .spec[$type | ascii_downcase][]? |
        (if .[$field] then ([.[$field][] | peers($namespace)[]] | unique | if . == [] then empty else " \($ip) \($other) \(set)" end) else "" end) as $peers |
        (if .ports then .ports[] | " " + port else "" end) as $port | "\($ip) \($own) \($targets | set)\($peers)\($port) accept"),
      ([$policies[].targets[]] | unique | select(. != []) | "\($ip) \($own) \(set) drop"),
      "}";

    "table inet policies", "delete table inet policies", "table inet policies {",
    chain("Ingress"; "from"; "daddr"; "saddr"), chain("Egress"; "to"; "saddr"; "daddr"), "}"'
}

applied=
while sleep "$POLL_INTERVAL_SECONDS"; do
  lists=$(api /api/v1/pods /apis/networking.k8s.io/v1/networkpolicies /api/v1/namespaces) || continue
  ruleset=$(render_ruleset <<<"$lists") || continue
  [ "$applied" != "$ruleset" ] || continue

  for node in $(seq "$NODES"); do in_node "$node" nft -f - <<<"$ruleset" || continue 2; done
  applied=$ruleset
done
