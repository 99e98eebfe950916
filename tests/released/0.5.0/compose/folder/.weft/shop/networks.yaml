# Written by `weft setup compose`, which keeps no edits but those of subnets. All hosts need the same file.
networks:
  "back":
    driver: bridge
    driver_opts:
      com.docker.network.driver.mtu: "1376"
    ipam:
      driver: weft-bridge
      config:
        - subnet: 172.16.164.0/22
  "front":
    driver: bridge
    driver_opts:
      com.docker.network.driver.mtu: "1376"
    ipam:
      driver: weft-bridge
      config:
        - subnet: 172.16.192.0/22
