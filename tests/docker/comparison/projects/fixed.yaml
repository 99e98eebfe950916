services:
  dns:
    extends: &base { file: $HERE/projects/base.yaml, service: base }
    networks: { default: { ipv4_address: 172.28.5.200 } }
  app:
    extends: *base
    networks: { default: { ipv4_address: 172.28.5.10 } }
networks:
  default:
    ipam: { config: [{ subnet: 172.28.5.0/24, gateway: 172.28.5.1 }] }
