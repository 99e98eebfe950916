# shellcheck shell=bash
# The hosts of the comparison. FIREWALLS has Debian's ufw and firewalld, unpacked.
#
# The owner wants port 80 of each container open, and port 81 closed. They are published as N080 and N081, and port 82
# only on the loopback address. The host's own port 5432 is for its containers, and 5433 for nobody.

PRIVATE='10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 fd00::/8'
POOLS='172.16.0.0/12 fd00::/8'

# The second machine is both the LAN's client and the public one. It sends all to the host, as an intruder would.
outside() {
    ip address add fd77::2/64 dev eth0 nodad
    ip address add 203.0.113.9/32 dev lo
    ip address add 2001:db8::9/128 dev lo
    ip route replace default via 10.77.0.1
    ip route replace default via fd77::1
}

# A machine that has just booted filters no bridges and forwards nothing.
fresh_host() {
    sysctl -qew net.bridge.bridge-nf-call-ip{,6}tables=0 net.ipv4.ip_forward=0
    ip address add fd77::1/64 dev eth0 nodad
    ip route replace default via 10.77.0.2
    ip route replace default via fd77::2
    mkdir -p /etc/docker
}

# filter SUBNET ARGUMENT...: runs the iptables for the IP version of a subnet.
filter() { if [[ $1 = *:* ]]; then ip6tables "${@:2}"; else iptables "${@:2}"; fi; }

user_chains() { for tool in iptables ip6tables; do $tool -N DOCKER-USER; $tool -I FORWARD -j DOCKER-USER; done; }

install_firewalls() {
    for folder in bin sbin share; do
        mount -t overlay -o "lowerdir=/usr/$folder:$FIREWALLS/usr/$folder" overlay "/usr/$folder"
    done
    mount -t overlay -o "lowerdir=/usr/lib:$FIREWALLS/usr/lib:$FIREWALLS/lib" overlay /usr/lib
    cp -r "$FIREWALLS"/etc/{ufw,firewalld} /etc/
    cp "$FIREWALLS/etc/default/ufw" /etc/default/
    cp /usr/share/ufw/{ufw.conf,iptables/*.rules} /etc/ufw/
}

with_ufw() {
    install_firewalls
    ufw logging off
    for port in {1,2,3}080; do ufw allow "$port"; done
    for pool in $POOLS; do ufw allow from "$pool" to any port 5432; done
    ufw route allow to any port 80
    ufw --force enable
}

# The usual remedy for Docker's bypass of ufw: strangers reach private addresses only by ufw's rules.
with_docker_user() {
    user_chains
    iptables -A DOCKER-USER -j ufw-user-forward
    ip6tables -A DOCKER-USER -j ufw6-user-forward
    for range in $PRIVATE; do filter "$range" -A DOCKER-USER -s "$range" -j RETURN; done
    for range in $PRIVATE; do filter "$range" -A DOCKER-USER -d "$range" -m conntrack --ctstate NEW -j DROP; done
}

with_firewalld() {
    install_firewalls
    mkdir /run/dbus
    dbus-daemon --session --address unix:path=/run/dbus/system_bus_socket --fork
    setsid -f firewalld --nofork --log-file /run/firewalld.log >/dev/null 2>&1
    until firewall-cmd --state; do sleep 0.2; done
    firewall-cmd --permanent --add-port={1,2,3}080/{tcp,udp}
    firewall-cmd --reload
}

# Containers may reach neither the LAN nor most of the host, and the host no link-local address.
with_egress_rules() {
    user_chains
    iptables -A DOCKER-USER -s 172.16.0.0/12 -d 10.77.0.0/24 -m conntrack --ctstate NEW -j REJECT
    ip6tables -A DOCKER-USER -s fd00::/8 -d fd77::/64 -m conntrack --ctstate NEW -j REJECT
    for pool in $POOLS; do
        for protocol in tcp udp; do filter "$pool" -A INPUT -s "$pool" -p $protocol --dport 5433 -j REJECT; done
    done
    iptables -A OUTPUT -d 169.254.0.0/16 -j REJECT
}

with_other_pools() {
    echo '{"default-address-pools": [{"base": "192.168.128.0/18", "size": 24}]}' >/etc/docker/daemon.json
    POOLS='192.168.128.0/18 fd00::/8'
}

# Docker before 27 loads br_netfilter, which turns these on.
with_bridge_filter() { sysctl -qw net.bridge.bridge-nf-call-ip{,6}tables=1; }

without_proxy() { echo '{"userland-proxy": false}' >/etc/docker/daemon.json; }

# subnet NUMBER: prints one that weft would choose. Where the firewall names other pools, the owner gives one of those.
subnet() {
    if grep -qs default-address-pools /etc/docker/daemon.json; then echo "192.168.18$1.0/24"; else echo "172.16.$(($1 * 4)).0/22"; fi
}

# project DRIVER NAME NUMBER HAS_IPV6: creates the network of a project.
project() {
    local options=()
    if $4; then options+=(--ipv6 --subnet "fd68:$3::/64"); fi
    case $1 in
    weft) options+=(-d weft --ipam-driver weft --subnet "10.68.$3.0/24" -o "weft.project=$2") ;;
    weft-bridge) options+=(--ipam-driver weft-bridge --subnet "$(subnet "$3")" -o com.docker.network.driver.mtu=1376) ;;
    esac
    docker network create "${options[@]}" "$2"
}

# container NAME NUMBER NETWORK
container() {
    docker run -d --name "$1" --label "role=$1" --net "$3" \
        --publish={"${2}080:80","${2}081:81","127.0.0.1:${2}082:82"}/{tcp,udp} busybox sleep infinity
}

# start DRIVER SHOP_HAS_IPV6 BLOG_HAS_IPV6. Without IPv6, the second project moves to the network `weft`.
start() {
    project "$1" shop 1 "$2"
    project "$1" blog 2 "$3"
    container app 1 shop
    container neighbour 2 shop
    if [ "$1" = weft ] && ! $3; then container other 3 weft; else container other 3 blog; fi
}

stop() {
    docker rm -f app neighbour other
    docker network rm shop blog
}
