# Only the web tier may connect to the database.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: shop-db }
spec:
  podSelector: { matchLabels: { role: db } }
  ingress:
  - from:  [ podSelector: { matchLabels: { role: web } } ]
    ports: [ port: 5432 ]
