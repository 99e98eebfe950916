#!/bin/bash
# A Kubernetes without a pod network on this machine, in namespaces with no way out.
#
#   kube.sh up N             nodes n1 to nN, of which n1 has the control plane too, and the host `out` beside them
#   kube.sh kubectl ARGS     as the cluster's administrator; `helm ARGS` too
#   kube.sh on HOST COMMAND  on a node, or on `out`
#   kube.sh off HOST         pulls its plug
#   kube.sh down             ends and removes all of it
#
# WEFT_TEST_KUBERNETES names the folder that `cargo xtask kubernetes` fills, and PROXY the mode of kube-proxy.
# LAYOUT=k3s gives it the ranges and CNI folders of k3s and no ConfigMaps, in place of kubeadm's with dual stack.
# It needs cgroup v1. Kubelets let everybody in and tokens are fixed: it is for tests only.
FOLDER=${WEFT_TEST_KUBERNETES:?}
STATE=$FOLDER/run
PREFIX=weft-kube
NET=10.88.0
NET6=fd88:
if [ "${LAYOUT:-}" = k3s ]; then
  PODS=10.42.0.0/16 SERVICES=10.43.0.0/16 API=10.43.0.1
  PLUGINS=/var/lib/rancher/k3s/data/cni NETWORKS=/var/lib/rancher/k3s/agent/etc/cni/net.d
else
  PODS=10.244.0.0/16,fd57:1::/64 SERVICES=10.96.0.0/16,fd57:2::/112 API=10.96.0.1
  PLUGINS=/opt/cni/bin NETWORKS=/etc/cni/net.d
fi
CONTROLLERS="cpu cpuacct cpuset memory devices freezer blkio pids"
# Kubelets may ask a cloud's metadata service: daemons get no environment, and no route to it.
CLEAN=(env -i HOME=/root "PATH=$FOLDER/bin:/usr/sbin:/usr/bin:/sbin:/bin")

die() { echo "kube.sh: $*" >&2; exit 1; }
on() { nsenter -t "$(cat "$STATE/$1/init.pid")" -n -m -u -i -p -C -- "${CLEAN[@]}" "${@:2}"; }
admin() { nsenter --net=/run/netns/$PREFIX-out "${CLEAN[@]}" "HOME=$STATE" "KUBECONFIG=$STATE/admin.conf" "$@"; }
kubectl() { admin kubectl "$@"; }
helm() { admin helm "$@"; }

# SECONDS COMMAND
wait_for() {
  local end=$((SECONDS + $1))
  until "${@:2}" >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || die "\`${*:2}\` does not succeed; the logs are in $STATE"
    sleep 0.3
  done
}

join_cgroups() {
  for controller in $CONTROLLERS systemd; do echo $BASHPID >"/sys/fs/cgroup/$controller/$PREFIX-$1/cgroup.procs"; done
}

# NAME LAST-BYTE. Its default gateway forwards nothing, but without one a node reaches no Service.
host() {
  local name=$1 disk=$STATE/$1 unshare
  mkdir -p "$disk"/{lib,log,opt,etc,etc-work,sysctl}
  ip netns add "$PREFIX-$name"
  ip -n $PREFIX-lan link add "v-$name" master br0 up type veth peer name eth0 netns "$PREFIX-$name"
  ip -n "$PREFIX-$name" -batch - <<END || die "$name has no network"
link set lo up
link set eth0 up
addr add $NET.$2/24 dev eth0
addr add $NET6:$2/64 dev eth0 nodad
route add unreachable 169.254.169.254
route add default via $NET.254
route add default via $NET6:254
END
  for controller in $CONTROLLERS systemd; do mkdir -p "/sys/fs/cgroup/$controller/$PREFIX-$name"; done
  for set in cpus mems; do cat /sys/fs/cgroup/cpuset/cpuset.$set >"/sys/fs/cgroup/cpuset/$PREFIX-$name/cpuset.$set"; done
  openssl rand -hex 16 >"$disk/etc/machine-id"
  : >"$disk/etc/resolv.conf"
  (
    join_cgroups "$name"
    exec nsenter --net="/run/netns/$PREFIX-$name" \
      unshare --cgroup --mount --uts --ipc --pid --fork --kill-child --mount-proc --propagation private "$0" boot "$name"
  ) </dev/null >"$disk/init.log" 2>&1 &
  unshare=$!
  wait_for 20 test -e "$disk/ready"
  tr -d ' ' </proc/$unshare/task/$unshare/children >"$disk/init.pid"
}

# The first process of a host.
boot() {
  local disk=$STATE/$1 file
  set -e
  [ $$ = 1 ]
  hostname "$1"
  mount -t overlay overlay -o "lowerdir=/etc,upperdir=$disk/etc,workdir=$disk/etc-work" /etc
  mount -t tmpfs tmpfs /run
  mount --bind "$disk/lib" /var/lib
  mount --bind "$disk/log" /var/log
  mount --bind "$disk/opt" /opt
  mount -t sysfs sysfs /sys
  # Its part of the cgroup tree looks like all of it, or kubelets would remove each other's pods.
  mount -t tmpfs tmpfs /sys/fs/cgroup
  for controller in $CONTROLLERS; do mount --mkdir -t cgroup -o "$controller" cgroup "/sys/fs/cgroup/$controller"; done
  mount --mkdir -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd
  # A kubelet would set these for the whole machine. It finds them as it wants them.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$disk/sysctl/${setting//\//-}
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
  mount --make-rshared /
  sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
  touch "$disk/ready"
  exec tini -s -- sleep infinity
}

# HOST PROGRAM ARGS
start() { (join_cgroups "$1"; on "$@") </dev/null >>"$STATE/$1/$2.log" 2>&1 & }

# NAME USER [GROUP]
account() {
  echo "$1-token,$2,$1${3:+,$3}" >>tokens
  cat >"$1.conf" <<END
apiVersion: v1
kind: Config
clusters: [{name: k, cluster: {server: "https://$NET.1:6443", certificate-authority: $STATE/ca.crt}}]
users: [{name: u, user: {token: "$1-token"}}]
contexts: [{name: c, context: {cluster: k, user: u}}]
current-context: c
END
}

write_settings() {
  umask 077
  openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -subj /CN=kube-ca
  openssl req -newkey rsa:2048 -nodes -keyout api.key -subj /CN=kube-apiserver |
    openssl x509 -req -CA ca.crt -CAkey ca.key -extfile <(echo "subjectAltName=IP:$API,IP:$NET.1,IP:127.0.0.1") -out api.crt
  openssl genrsa -out accounts.key 2048
  account admin admin system:masters
  for part in controller-manager scheduler proxy; do account $part system:kube-$part; done
  for n in $(seq "$1"); do account "n$n" "system:node:n$n" system:nodes; done
  cat >containerd.toml <<END
version = 2
metrics = { address = "127.0.0.1:1338" }
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/socat:1"
  restrict_oom_score_adj = true
  cni = { bin_dir = "$PLUGINS", conf_dir = "$NETWORKS" }
END
  cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
clusterDNS: [${API}0]
clusterDomain: cluster.local
protectKernelDefaults: true
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
syncFrequency: 10s
evictionHard: {memory.available: "0%", nodefs.available: "0%", imagefs.available: "0%", nodefs.inodesFree: "0%"}
imageGCHighThresholdPercent: 100
imageGCLowThresholdPercent: 99
END
  # As kubeadm has it. Without the zeros, kube-proxy would size the connection table of the whole machine.
  cat >config.conf <<END
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection: {kubeconfig: $STATE/proxy.conf}
clusterCIDR: $PODS
mode: ${PROXY:-iptables}
oomScoreAdj: 0
conntrack: {maxPerCore: 0, min: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
END
}

control_plane() {
  local ranges=()
  [ "${LAYOUT:-}" != k3s ] || ranges=(--allocate-node-cidrs "--cluster-cidr=$PODS")
  start n1 etcd --data-dir /var/lib/etcd --unsafe-no-fsync --log-level warn
  start n1 kube-apiserver --advertise-address=$NET.1 --etcd-servers=http://127.0.0.1:2379 --service-cluster-ip-range="$SERVICES" \
    --token-auth-file="$STATE/tokens" --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction --allow-privileged \
    --client-ca-file="$STATE/ca.crt" --tls-cert-file="$STATE/api.crt" --tls-private-key-file="$STATE/api.key" \
    --service-account-{,signing-}key-file="$STATE/accounts.key" --service-account-issuer=https://kubernetes.default.svc \
    --kubelet-preferred-address-types=InternalIP
  wait_for 150 kubectl get --raw /readyz
  start n1 kube-controller-manager --kubeconfig="$STATE/controller-manager.conf" --use-service-account-credentials \
    --root-ca-file="$STATE/ca.crt" --service-account-private-key-file="$STATE/accounts.key" --leader-elect=false --secure-port=0 \
    "${ranges[@]}"
  start n1 kube-scheduler --kubeconfig="$STATE/scheduler.conf" --leader-elect=false --secure-port=0
  [ "${LAYOUT:-}" = k3s ] || kubectl create configmap -n kube-system kube-proxy --from-file="$STATE/config.conf"
}

# NUMBER COUNT. The last node's folder of plugins is empty, and the others have only `loopback` and `portmap`.
node() {
  local name=n$1
  on "$name" mkdir -p "$PLUGINS" "$NETWORKS"
  [ "$1" = "$2" ] || on "$name" cp "$FOLDER"/plugins/usr/lib/cni/{loopback,portmap} "$PLUGINS"
  start "$name" containerd -c "$STATE/containerd.toml"
  wait_for 60 on "$name" ctr version
  for image in "$FOLDER"/*.tar; do on "$name" ctr -n k8s.io images import --local "$image" || die "$name does not take $image"; done
  start "$name" kubelet --config="$STATE/kubelet.yaml" --kubeconfig="$STATE/$name.conf" --node-ip="$NET.$1,$NET6:$1"
  wait_for 90 kubectl get node "$name"
  start "$name" kube-proxy --config="$STATE/config.conf"
}

up() {
  mkdir "$STATE" || die "there is a cluster already: kube.sh down"
  (cd "$STATE" && write_settings "$1") 2>"$STATE/settings.log"
  ip netns add $PREFIX-lan
  ip -n $PREFIX-lan -batch - <<END
link add br0 up type bridge
addr add $NET.254/24 dev br0
addr add $NET6:254/64 dev br0 nodad
END
  ip netns exec $PREFIX-lan sysctl -qw net.ipv4.ip_forward=0 net.bridge.bridge-nf-call-ip{,6}tables=0
  host out 100
  for n in $(seq "$1"); do host "n$n" "$n"; done
  control_plane
  for n in $(seq "$1"); do node "$n" "$1"; done
  # Pods are refused without it.
  wait_for 90 kubectl get serviceaccount default
}

remove_cgroups() {
  find /sys/fs/cgroup/*/"$PREFIX-$1" -depth -type d -exec rmdir {} +
  ! ls -d /sys/fs/cgroup/*/"$PREFIX-$1"
}

off() {
  # A pid namespace ends with its first process.
  [ ! -s "$STATE/$1/init.pid" ] || kill -9 "$(cat "$STATE/$1/init.pid")"
  rm -f "$STATE/$1/init.pid"
  wait_for 60 remove_cgroups "$1"
  ip netns del "$PREFIX-$1" 2>/dev/null || true
}

down() {
  for disk in "$STATE"/*/etc; do [ ! -e "$disk" ] || off "$(basename "$(dirname "$disk")")"; done
  ip netns del $PREFIX-lan 2>/dev/null
  rm -rf "$STATE"
}

case ${1:-} in
up | kubectl | helm | on | off | down | boot) "$@" ;;
*) sed -n '2,12s/^# \?//p' "$0" >&2; exit 2 ;;
esac
