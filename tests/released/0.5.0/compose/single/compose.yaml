name: blog
services:
  web:
    image: busybox
    command: busybox sh -c 'busybox mkdir -p /page && echo hello >/page/index.html && exec busybox httpd -f -p 80 -h /page'
    stop_signal: KILL
    ports: ["8082:80"]
    networks: [front, back]
  db:
    image: busybox
    command: busybox sleep infinity
    stop_signal: KILL
    networks: [back]
networks:
  front:
  back:
    internal: true
