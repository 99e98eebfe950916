#!/bin/sh
# A stand-in for Weave Net's script, which weft knows by the name of its image, weaveexec.
#   weave launch FLAG...     weave attach CONTAINER     weave expose -h NAME [--without-masquerade]
#   weave run NAME               a container as the proxy makes it; `create` does not start it
#   weave cni ID                 a namespace of that name, as the CNI plugin attaches it
set -eu
api() { curl -fsS -X "$1" "http://127.0.0.1:6784$2"; }

# Plugs a namespace in: its name or a process in it, the holder, and the name of the interface.
plug() {
    cidr=$(api POST "/ip/$2")
    mtu=$(cat /sys/class/net/weave/mtu)
    ip link add "vethwepl$1" mtu "$mtu" master weave up type veth peer name "$3" mtu "$mtu" netns "$1"
    case $1 in [0-9]*) ns=/proc/$1/ns/net ;; *) ns=/run/netns/$1 ;; esac
    nsenter --net="$ns" sh -ec "python3 /run/weave-net/talk.py no-offload $3; ip addr add $cidr dev $3; ip link set $3 up"
    echo "${cidr%/*}"
}

command=$1
shift
case $command in
launch)
    iptables -I FORWARD -i weave -o weave -j ACCEPT
    iptables -N WEAVE-EXPOSE
    iptables -I FORWARD -o weave -j WEAVE-EXPOSE
    iptables -t nat -N WEAVE
    iptables -t nat -A POSTROUTING -j WEAVE
    mkdir -p /run/weave-net/w /run/weave /run/docker/plugins
    printf '#!/bin/sh\nuntil ip route | grep -q ethwe; do sleep 0.1; done\nexec "$@"\n' >/run/weave-net/w/w
    chmod +x /run/weave-net/w/w
    python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind("/run/weave/weave.sock")'
    docker run -d --name weave --restart always --net host --uts host --cap-add NET_ADMIN -v /:/host \
        busybox chroot /host python3 /run/weave-net/router.py -H unix:///var/run/weave/weave.sock "$@"
    until api GET /report; do sleep 0.2; done
    docker network create --driver weavemesh --ipam-driver weavemesh --subnet 10.32.0.0/24 weave
    ;;
attach)
    read -r id pid name <<END
$(docker inspect -f '{{.Id}} {{.State.Pid}} {{.Config.Hostname}}.{{.Config.Domainname}}' "$1")
END
    address=$(plug "$pid" "$id" ethwe)
    api PUT "/name/$id/$address?fqdn=$name"
    echo "$address"
    ;;
create)
    docker create --name "$1" -h "$1" --domainname weave.local --dns 172.17.0.1 -v /run/weave-net/w:/w:ro \
        --entrypoint /w/w busybox sh -c 'hostname -i; exec sleep 100000'
    ;;
run)
    "$0" create "$1" && docker start "$1" && "$0" attach "$1"
    ;;
expose)
    cidr=$(api POST /ip/weave:expose)
    api POST "/expose/$cidr${3:+?skipNAT=true}"
    api PUT "/name/weave:expose/${cidr%/*}?fqdn=$2"
    ;;
cni)
    ip netns add "$1"
    plug "$1" "$1" eth0
    ;;
esac
