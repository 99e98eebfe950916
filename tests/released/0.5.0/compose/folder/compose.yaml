name: shop
services:
  web:
    image: busybox
    command: busybox httpd -f
    stop_signal: KILL
    ports: ["8081:80"]
    networks: [front, back]
    depends_on: [db]
    labels: { role: web, weft.service: app, weft.service.ports: "80" }
  db:
    image: busybox
    command: busybox sleep infinity
    stop_signal: KILL
    volumes: [data:/data]
    networks: [back]
networks:
  front:
  back:
    internal: true
volumes:
  data:
