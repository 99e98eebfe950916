--- # Added by `weft setup compose`.
include:
  - path: .weft/select.yaml
    project_directory: .weft/${COMPOSE_PROJECT_NAME}
