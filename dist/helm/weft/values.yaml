image:
  repository: weft
  # The chart's appVersion if empty.
  tag: ""
  # Such as sha256:0123…, with a tag or without.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets for the registry.
  pullSecrets: []

# The addresses of pods, two for dual stack: [10.32.0.0/12, "fd57:1::/64"].
# If empty, weft takes them from the cluster, or else 10.32.0.0/12.
ranges: []

password:
  # The Secret whose key `password` has the network's password. Change that, and the nodes follow without loss.
  secret: weft
  # Whether the chart makes that Secret: with `value`, or else with a random password.
  # Each value is written once, and the Secret outlasts rollbacks and the removal.
  create: true
  value: ""

metrics:
  # Whether other machines may read /metrics at port 6782 of each node, as a headless Service tells Prometheus.
  # The metrics name containers, hosts and services, and need no credential. Otherwise the port is on loopback only.
  enabled: false
  # The address of that port if it is open: "[::]" where nodes have IPv6 alone.
  address: 0.0.0.0
  # For the Prometheus Operator. It implies `enabled`.
  serviceMonitor:
    enabled: false
    labels: {}

cni:
  # Where the nodes' container runtime looks for plugins and networks.
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
  # For the container that installs the plugin.
  env: {}
  resources:
    requests: { cpu: 1m, memory: 10Mi }

# Whether removing weft deletes its interfaces, rules and state from the nodes. Running pods lose their network then.
resetOnRemoval: true

# More variables for the router, such as WEFT_TRUSTED_SUBNETS. They replace the chart's own.
env: {}
# For runtimes that refuse /dev/net/tun to other containers.
privileged: false
resources:
  requests: { cpu: 50m, memory: 50Mi }

tolerations:
- operator: Exists
nodeSelector: { kubernetes.io/os: linux }
podAnnotations: {}
# A new pod starts beside the old one, and takes over from it. Raise maxSurge to upgrade several nodes at once.
updateStrategy:
  type: RollingUpdate
  rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
