--- # Added by `weft setup compose`.
include: [compose.weft.yaml]
