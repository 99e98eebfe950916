services:
  web:
    extends: &base { file: $HERE/projects/base.yaml, service: base }
  haproxy:
    extends: *base
    command: haproxy -f /here/haproxy.cfg
  first: &keepalived
    extends: *base
    cap_add: [NET_ADMIN]
    tmpfs: /run
    command: sh -c 'cat /here/keepalived.conf >/tmp/keepalived.conf; exec keepalived -nlP -f /tmp/keepalived.conf'
  second: *keepalived
  alerts:
    extends: *base
    volumes: [$SERVERS/usr/share/prometheus:/usr/share/prometheus:ro]
    entrypoint: prometheus-alertmanager --config.file /here/alertmanager.yaml --storage.path /tmp
    command: --cluster.peer alerts:9094
