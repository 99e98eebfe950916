# Alerts for Prometheus: `rule_files: [prometheus-alerts.yml]`. Each host's router is a target, at its --status-addr.
groups:
  - name: weft
    rules:
      - alert: WeftRouterDown
        expr: up{job="weft"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "No router answers on {{ $labels.instance }}"
          description: "Containers there reach only each other. See `systemctl status weft` and its log."
      - alert: WeftAlone
        expr: weft_connections{state="established"} == 0 and on (instance) (weft_ipam_unreachable_owners > 0 or weft_ready == 0)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is connected with no other host"
          description: "`weft status` there says why, `weft check` on another host what that sees."
      - alert: WeftPeersUnreachable
        expr: max without (state) (weft_peers{state="unreachable"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not reach {{ $value }} hosts"
          description: "`weft check` names them and the remedy; `weft host remove` gives back the addresses of one that is gone for good."
      - alert: WeftNodeWithoutRouter
        expr: max(weft_peers{state="unreachable"} and on (instance) weft_kubernetes_current{kind="nodes"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The routers of {{ $value }} Kubernetes nodes cannot be reached"
          description: "While such a node's kubelet runs, Services go on sending traffic to its pods, which is lost. `weft check` names the node: mend its router, or drain it."
      - alert: WeftWarnings
        expr: weft_warnings > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} warnings"
          description: "`weft check --local` prints them, each with what to do."
      - alert: WeftAddressesWaitedFor
        expr: weft_ipam_pending_requests > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Containers on {{ $labels.instance }} wait for an address"
          description: "`weft network ranges` says what each waits for."
      - alert: WeftAddressConflict
        expr: weft_ipam_conflicts > 0
        labels: { severity: critical }
        annotations:
          summary: "Containers on {{ $labels.instance }} are cut off, because others have their addresses"
          description: "`weft network ranges` has the commands that give them new ones."
      - alert: WeftOverloaded
        expr: weft_event_loop_longest_turn_seconds > 1 or rate(weft_drops_total{reason=~"send_failed|tap_full"}[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The router on {{ $labels.instance }} does not keep up"
          description: "Frames are lost there. Look for what else uses the processor, and for a container that floods the network."
      - alert: WeftConntrackFull
        expr: weft_conntrack_usage_ratio >= 0.9
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Connection tracking of the {{ $labels.of }} on {{ $labels.instance }} is nearly full"
          description: "New flows are lost at the limit. `weft check --local` there names the container and the `sysctl`."
      - alert: WeftServiceWithoutBackends
        expr: max by (service) (weft_service_backends) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The service {{ $labels.service }} has no healthy backend"
          description: "Its connections are refused. `weft service list` says why."
      - alert: WeftGatewayDown
        expr: max by (gateway) (weft_gateway_active) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "No host carries the gateway {{ $labels.gateway }}"
          description: "`weft gateway list` says why each host is passed over."
      - alert: WeftPacketLoss
        expr: rate(weft_peer_lost_packets_total[5m]) > 1 and rate(weft_peer_lost_packets_total[5m]) > 0.02 * rate(weft_peer_received_packets_total[5m])
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} loses packets from {{ $labels.peer }}"
          description: "More than 2 % do not arrive. Look at the network between the hosts, and at their load."
      - alert: WeftPolicyDenies
        expr: sum by (policy) (rate(weft_policy_denied_packets_total[5m])) > 1
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "The policy {{ $labels.policy }} keeps denying traffic"
          description: "`weft policy denied` lists the flows on each host."
      - alert: WeftMixedVersions
        expr: count(count by (version) (weft_build_info)) > 1
        for: 6h
        labels: { severity: info }
        annotations:
          summary: "The hosts run {{ $value }} versions of weft"
          description: "Finish the upgrade; `weft host list` has the version of each host."
