# A site behind the proxy, under the name of its project.
services:
  web:
    image: busybox
    stop_signal: KILL
    command: sh -c 'echo $COMPOSE_PROJECT_NAME >/tmp/index.html; exec httpd -f -h /tmp'
    healthcheck: { test: test ! -e /ill, interval: 2s, retries: 1 }
    expose: [80]
    labels:
      - traefik.enable=true
      - traefik.http.routers.$COMPOSE_PROJECT_NAME.rule=Host(`$COMPOSE_PROJECT_NAME`)

networks:
  default: { name: proxy, external: true }
