# When each alert of dist/prometheus-alerts.yml fires, and when not: `promtool test rules` runs this.
rule_files: [../../../../dist/prometheus-alerts.yml]
evaluation_interval: 1m
tests:
  # A host that is well, alone in its network, and busy.
  - interval: 1m
    input_series:
      - { series: 'up{job="weft", instance="a"}', values: 1x20 }
      - { series: 'weft_ready{instance="a"}', values: 1x20 }
      - { series: 'weft_connections{instance="a", state="established"}', values: 0x20 }
      - { series: 'weft_ipam_unreachable_owners{instance="a"}', values: 0x20 }
      - { series: 'weft_warnings{instance="a"}', values: 0x20 }
      - { series: 'weft_ipam_pending_requests{instance="a"}', values: 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 }
      - { series: 'weft_ipam_conflicts{instance="a"}', values: 0x20 }
      - { series: 'weft_event_loop_longest_turn_seconds{instance="a"}', values: 0.01x20 }
      - { series: 'weft_drops_total{instance="a", reason="tap_full"}', values: 0+30x20 }
      - { series: 'weft_conntrack_usage_ratio{instance="a", of="host"}', values: 0.89x20 }
      - { series: 'weft_service_backends{instance="a", service="web"}', values: 2x20 }
      - { series: 'weft_gateway_active{instance="a", gateway="out"}', values: 1x20 }
      - { series: 'weft_peer_lost_packets_total{instance="a", peer="b"}', values: 0+600x20 }
      - { series: 'weft_peer_received_packets_total{instance="a", peer="b"}', values: 0+600000x20 }
      - { series: 'weft_policy_denied_packets_total{instance="a", policy="default/db"}', values: 0+6x20 }
    alert_rule_test:
      - { eval_time: 19m, alertname: WeftRouterDown }
      - { eval_time: 19m, alertname: WeftAlone }
      - { eval_time: 19m, alertname: WeftPeersUnreachable }
      - { eval_time: 19m, alertname: WeftNodeWithoutRouter }
      - { eval_time: 19m, alertname: WeftWarnings }
      - { eval_time: 19m, alertname: WeftAddressesWaitedFor }
      - { eval_time: 19m, alertname: WeftAddressConflict }
      - { eval_time: 19m, alertname: WeftOverloaded }
      - { eval_time: 19m, alertname: WeftServiceWithoutBackends }
      - { eval_time: 19m, alertname: WeftGatewayDown }
      - { eval_time: 19m, alertname: WeftPacketLoss }
      - { eval_time: 19m, alertname: WeftPolicyDenies }
      - { eval_time: 19m, alertname: WeftConntrackFull }
  # One with a container that tracks as many flows as it may.
  - interval: 1m
    input_series:
      - { series: 'weft_conntrack_usage_ratio{instance="a", of="containers"}', values: 0.5x4 0.95x10 }
    alert_rule_test:
      - { eval_time: 6m, alertname: WeftConntrackFull }
      - eval_time: 8m
        alertname: WeftConntrackFull
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, of: containers }
            exp_annotations:
              summary: Connection tracking of the containers on a is nearly full
              description: New flows are lost at the limit. `weft check --local` there names the container and the `sysctl`.
  # One whose router is down.
  - interval: 1m
    input_series:
      - { series: 'up{job="weft", instance="a"}', values: 1x4 0x10 }
    alert_rule_test:
      - { eval_time: 6m, alertname: WeftRouterDown }
      - eval_time: 8m
        alertname: WeftRouterDown
        exp_alerts:
          - exp_labels: { severity: critical, job: weft, instance: a }
            exp_annotations:
              summary: No router answers on a
              description: Containers there reach only each other. See `systemctl status weft` and its log.
  # One that was launched to join others, and never did.
  - interval: 1m
    input_series:
      - { series: 'weft_ready{instance="a"}', values: 0x20 }
      - { series: 'weft_connections{instance="a", state="established"}', values: 0x20 }
      - { series: 'weft_ipam_unreachable_owners{instance="a"}', values: 0x20 }
    alert_rule_test:
      - eval_time: 3m
        alertname: WeftAlone
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, state: established }
            exp_annotations:
              summary: a is connected with no other host
              description: "`weft status` there says why, `weft check` on another host what that sees."
  # One that has lost two others, and with them all there were; it has everything else, too.
  - interval: 1m
    input_series:
      - { series: 'weft_ready{instance="a"}', values: 1x24 }
      - { series: 'weft_connections{instance="a", state="established"}', values: 2x4 0x20 }
      - { series: 'weft_ipam_unreachable_owners{instance="a"}', values: 0x4 2x20 }
      - { series: 'weft_peers{instance="a", state="unreachable"}', values: 0x4 2x20 }
      - { series: 'weft_warnings{instance="a"}', values: 0x4 3x20 }
      - { series: 'weft_ipam_pending_requests{instance="a"}', values: 0x4 1x20 }
      - { series: 'weft_ipam_conflicts{instance="a"}', values: 0x4 1x20 }
      - { series: 'weft_drops_total{instance="a", reason="send_failed"}', values: 0+600x24 }
    alert_rule_test:
      - eval_time: 8m
        alertname: WeftAlone
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, state: established }
            exp_annotations:
              summary: a is connected with no other host
              description: "`weft status` there says why, `weft check` on another host what that sees."
      - { eval_time: 14m, alertname: WeftPeersUnreachable }
      - eval_time: 16m
        alertname: WeftPeersUnreachable
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: a does not reach 2 hosts
              description: "`weft check` names them and the remedy; `weft host remove` gives back the addresses of one that is gone for good."
      - eval_time: 16m
        alertname: WeftWarnings
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: a has 3 warnings
              description: "`weft check --local` prints them, each with what to do."
      - eval_time: 11m
        alertname: WeftAddressesWaitedFor
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: Containers on a wait for an address
              description: "`weft network ranges` says what each waits for."
      - eval_time: 5m
        alertname: WeftAddressConflict
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: Containers on a are cut off, because others have their addresses
              description: "`weft network ranges` has the commands that give them new ones."
      - eval_time: 16m
        alertname: WeftOverloaded
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, reason: send_failed }
            exp_annotations:
              summary: The router on a does not keep up
              description: Frames are lost there. Look for what else uses the processor, and for a container that floods the network.
  # A network whose hosts are well, and what runs on them is not.
  - interval: 1m
    input_series:
      - { series: 'weft_service_backends{instance="a", service="web"}', values: 0x400 }
      - { series: 'weft_gateway_active{instance="a", gateway="out"}', values: 0x400 }
      - { series: 'weft_peer_lost_packets_total{instance="a", peer="b"}', values: 0+600x400 }
      - { series: 'weft_peer_received_packets_total{instance="a", peer="b"}', values: 0+6000x400 }
      - { series: 'weft_policy_denied_packets_total{instance="a", policy="default/db"}', values: 0+600x400 }
      - { series: 'weft_build_info{instance="a", version="1"}', values: 1x400 }
      - { series: 'weft_build_info{instance="b", version="2"}', values: 1x400 }
    alert_rule_test:
      - { eval_time: 5h, alertname: WeftMixedVersions }
      - eval_time: 370m
        alertname: WeftServiceWithoutBackends
        exp_alerts:
          - exp_labels: { severity: critical, service: web }
            exp_annotations:
              summary: "The service web has no healthy backend"
              description: "Its connections are refused. `weft service list` says why."
      - eval_time: 370m
        alertname: WeftGatewayDown
        exp_alerts:
          - exp_labels: { severity: critical, gateway: out }
            exp_annotations:
              summary: "No host carries the gateway out"
              description: "`weft gateway list` says why each host is passed over."
      - eval_time: 370m
        alertname: WeftPacketLoss
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, peer: b }
            exp_annotations:
              summary: "a loses packets from b"
              description: "More than 2 % do not arrive. Look at the network between the hosts, and at their load."
      - eval_time: 370m
        alertname: WeftPolicyDenies
        exp_alerts:
          - exp_labels: { severity: info, policy: default/db }
            exp_annotations:
              summary: "The policy default/db keeps denying traffic"
              description: "`weft policy denied` lists the flows on each host."
      - eval_time: 370m
        alertname: WeftMixedVersions
        exp_alerts:
          - exp_labels: { severity: info }
            exp_annotations:
              summary: "The hosts run 2 versions of weft"
              description: "Finish the upgrade; `weft host list` has the version of each host."
  # A Kubernetes node loses another one, while a host outside the cluster has lost two.
  - interval: 1m
    input_series:
      - { series: 'weft_kubernetes_current{instance="a", kind="nodes"}', values: 1x10 }
      - { series: 'weft_peers{instance="a", state="unreachable"}', values: 0x4 1x6 }
      - { series: 'weft_peers{instance="b", state="unreachable"}', values: 2x10 }
    alert_rule_test:
      - { eval_time: 4m, alertname: WeftNodeWithoutRouter }
      - eval_time: 7m
        alertname: WeftNodeWithoutRouter
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The routers of 1 Kubernetes nodes cannot be reached
              description: "While such a node's kubelet runs, Services go on sending traffic to its pods, which is lost. `weft check` names the node: mend its router, or drain it."
