services:
  proxy:
    extends: &base { file: $HERE/projects/base.yaml, service: base }
    command: sh -c 'echo proxy >/tmp/index.html; exec httpd -f -h /tmp -p $$(hostname -i):80'
    ports: ["8080:80"]
    networks: [front]
  app:
    extends: *base
    networks: [front, back]
  db:
    extends: *base
    networks: { back: { aliases: [db.example.com] } }
networks:
  front:
    driver: bridge
    driver_opts: { com.docker.network.driver.mtu: 1400 }
  back: { internal: true }
