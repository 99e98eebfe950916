# Three tiers, each played by busybox.
name: shop

services:
  db:
    image: busybox
    init: true
    labels: { role: db }
    command: sh -c 'echo 3 apples >/tmp/stock; exec httpd -f -p 5432 -h /tmp'

  web:
    depends_on: [db]
    image: busybox
    init: true
    # All healthy containers with these labels, on any host, are the service `app`.
    labels: { role: web, weft.service: app, weft.service.ports: "80:8080" }
    command: sh -c 'until wget -qO /tmp/index.html http://db:5432/stock; do sleep 1; done; exec httpd -f -p 8080 -h /tmp'
    healthcheck: { test: "wget -qO- http://127.0.0.1:8080/", interval: 2s, start_period: 1m }

  edge:
    depends_on: [web]
    image: busybox
    init: true
    ports: ["80:80"]
    command: nc -ll -p 80 -e nc app 80
