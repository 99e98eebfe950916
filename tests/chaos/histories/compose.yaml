x-server: &server { image: server, restart: unless-stopped }
services:
  web: { <<: *server, networks: [front, back], labels: { role: web }, ports: ["8080:80"] }
  db: { <<: *server, networks: [back], labels: { role: db } }
  job: { <<: *server, networks: [front], restart: "no" }
networks: { front: {}, back: { internal: true } }
