# When each alert of dist/prometheus-alerts.yml fires, and when not: `promtool test rules` runs this.
rule_files: [../../../dist/prometheus-alerts.yml]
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
    alert_rule_test:
      - { eval_time: 19m, alertname: WeftRouterDown }
      - { eval_time: 19m, alertname: WeftAlone }
      - { eval_time: 19m, alertname: WeftPeersUnreachable }
      - { eval_time: 19m, alertname: WeftWarnings }
      - { eval_time: 19m, alertname: WeftAddressesWaitedFor }
      - { eval_time: 19m, alertname: WeftAddressConflict }
      - { eval_time: 19m, alertname: WeftOverloaded }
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
