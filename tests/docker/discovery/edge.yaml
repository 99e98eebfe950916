# Traefik and Prometheus as people run them. There is no registry, so they are mounted into busybox.
x-discoverer: &discoverer
  image: busybox
  stop_signal: KILL
  restart: always
  volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro", "/lib:/lib:ro", "/lib64:/lib64:ro", "$PROGRAMS:/opt:ro"]

services:
  traefik:
    <<: *discoverer
    command: /opt/traefik --api.insecure --providers.docker.exposedByDefault=false --global.checkNewVersion=false
    ports: ["80:80", "8080:8080"]
  prometheus:
    <<: *discoverer
    command: /opt/prometheus --config.file /prometheus
    configs: [prometheus]
    ports: ["9090:9090"]

configs:
  prometheus:
    content: |
      scrape_configs:
        - job_name: docker
          docker_sd_configs:
            - { host: "unix:///var/run/docker.sock", refresh_interval: 2s, filters: [{ name: label, values: [traefik.enable] }] }

networks:
  default: { name: proxy }
