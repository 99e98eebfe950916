services:
  client:
    extends: &base { file: $HERE/projects/base.yaml, service: base }
  dnsmasq:
    extends: *base
    command: dnsmasq -d --user=root --interface=eth0 --address=/own.test/192.0.2.53
    ports: ["5301:53/udp"]
  unbound:
    extends: *base
    command: unbound -d -c /here/unbound.conf
    ports: ["5302:53/udp"]
  mail:
    extends: *base
    command: sh /here/postfix.sh
    ports: ["25:25"]
networks:
  default: { enable_ipv6: true, ipam: { config: [{ subnet: "fd57:25::/64" }] } }
