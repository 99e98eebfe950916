# With `unless-stopped`, Docker 20.10 takes a restart for a stop, and leaves the container down after its own crash.
x-server: &server { image: server, restart: always }
services:
  web: { <<: *server, networks: [front, back], labels: { role: web }, ports: ["8080:80"] }
  db: { <<: *server, networks: [back], labels: { role: db } }
  job: { <<: *server, networks: [front], restart: "no" }
networks: { front: {}, back: { internal: true } }
