# Written by `weft setup compose`, which keeps no edits but those of subnets. All hosts need the same file.
networks:
  "back":
    driver: weft
    driver_opts:
      weft.project: ${COMPOSE_PROJECT_NAME}
      weft.network: ${COMPOSE_PROJECT_NAME}_back
    ipam:
      driver: weft
      config:
        - subnet: 10.68.0.0/20
  "front":
    driver: weft
    driver_opts:
      weft.project: ${COMPOSE_PROJECT_NAME}
      weft.network: ${COMPOSE_PROJECT_NAME}_front
    ipam:
      driver: weft
      config:
        - subnet: 10.68.16.0/20
