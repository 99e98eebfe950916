# Only the web tier may connect to the database.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: shop-db }
spec:
  podSelector: { matchLabels: { com.docker.compose.project: shop, role: db } }
  ingress:
  - from:  [ podSelector: { matchLabels: { com.docker.compose.project: shop, role: web } } ]
    ports: [ port: 5432 ]
