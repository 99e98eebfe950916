# Written by `weft setup compose`, which keeps no edits but those of subnets. All hosts need the same file.
networks:
  "back":
    driver: weft
    driver_opts:
      weft.project: ${COMPOSE_PROJECT_NAME}
      weft.network: ${COMPOSE_PROJECT_NAME}_back
      weft.fallback: "true"
    ipam:
      driver: weft
      config:
        - subnet: 10.68.160.0/20
  "front":
    driver: weft
    driver_opts:
      weft.project: ${COMPOSE_PROJECT_NAME}
      weft.network: ${COMPOSE_PROJECT_NAME}_front
      weft.fallback: "true"
    ipam:
      driver: weft
      config:
        - subnet: 10.68.176.0/20
