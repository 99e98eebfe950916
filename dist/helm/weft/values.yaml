image:
  repository: weft
  # The chart's appVersion if empty.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets for the registry.
  pullSecrets: []

# The addresses of pods, two for dual stack: [10.32.0.0/12, "fd57:1::/64"].
# If empty, those that kube-proxy or kubeadm have, or else 10.32.0.0/12.
ranges: []

password:
  # The Secret whose key `password` has the network's password. Change that, and the nodes follow without loss.
  secret: weft
  # Whether the chart makes that Secret: with `value`, or else with a random password that upgrades keep.
  create: true
  value: ""

metrics:
  # Whether other machines may read /metrics at port 6782 of each node, as a headless Service tells Prometheus.
  enabled: true
  # "[::]" where nodes have IPv6 alone.
  address: 0.0.0.0
  # For the Prometheus Operator.
  serviceMonitor:
    enabled: false
    labels: {}

# Where the nodes' container runtime looks for plugins and networks.
cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d

# Whether removing weft deletes its interfaces, rules and state from the nodes. Running pods lose their network then.
resetOnRemoval: true

# More variables for the router, such as WEFT_TRUSTED_SUBNETS.
env: {}
# For runtimes that refuse /dev/net/tun to other containers.
privileged: false
resources:
  requests: { cpu: 50m, memory: 50Mi }
