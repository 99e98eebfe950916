# shellcheck shell=bash
# The vocabulary of the tables. DRIVER is `bridge` for the reference, and else `weft` or `weft-bridge`. MAIN is the network
# of containers that name none. The hosts of a site share the folder SHARED, and SERVERS has Debian's servers.

# This machine's C library comes first, since the probe is built with it.
ARCH=$(uname -m)-linux-gnu
export LIBRARIES=/lib/$ARCH:/servers/usr/lib/$ARCH:/servers/lib/$ARCH:/servers/usr/lib/postfix

# A client of another release refuses some options.
PATH=$(dirname "$(command -v dockerd)")/../bin:$PATH

build_probes() {
    gcc -Wall -Wextra -Werror -DLIBRARY='"glibc"' -o "$SHARED/bin/glibc" "$HERE/probe.c"
    musl-gcc -static -DLIBRARY='"musl"' -o "$SHARED/bin/musl" "$HERE/probe.c"
    printf '#!/bin/sh -e\n/shared/bin/glibc "$@"\n/shared/bin/musl "$@"\n' >"$SHARED/bin/probe"
    chmod +x "$SHARED/bin/probe"
    echo 'hosts: files dns' >"$SHARED/nsswitch.conf"
    echo 'multi on' >"$SHARED/host.conf"
}

# network NAME NUMBER [OPTION...]: a network with a subnet of its own.
network() {
    local driver=()
    case $DRIVER in
    weft) driver=(-d weft --ipam-driver weft -o "weft.network=$1") ;;
    weft-bridge) driver=(--ipam-driver weft-bridge -o com.docker.network.driver.mtu=1376) ;;
    esac
    docker network inspect "$1" || docker network create "${driver[@]}" --subnet "10.90.$2.0/24" "${@:3}" "$1"
}

# run NAME [OPTION...]: a container on NET that runs FIRST, and then answers on port 80 with its name.
run() {
    docker run -d --name "$1" --net "${NET:-$MAIN}" --stop-signal KILL "${@:2}" \
        -v /lib:/lib:ro -v /lib64:/lib64:ro -v "$SHARED:/shared" -v "$SERVERS:/servers:ro" -v "$HERE:/here:ro" \
        -v "$SHARED/nsswitch.conf:/etc/nsswitch.conf" -v "$SHARED/host.conf:/etc/host.conf" \
        -e PATH=/bin:/shared/bin:/servers/usr/bin:/servers/usr/sbin -e LD_LIBRARY_PATH="$LIBRARIES" \
        busybox sh -c "${FIRST:-:}; echo $1 >/tmp/index.html; exec httpd -f -h /tmp"
    docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}} {{.Id}}' "$1" \
        >"$SHARED/$1"
}

# service PROJECT SERVICE [OPTION...]: a container as Compose starts it.
service() {
    run "$1-$2-1" --network-alias "$2" -l "com.docker.compose.project=$1" -l "com.docker.compose.service=$2" "${@:3}"
}

# files NAME: makes NAME.yaml the Compose file of the site's hosts. `setup` then puts it on weft.
files() {
    rm -rf "$SHARED/shop"
    install -D "$HERE/projects/$1.yaml" "$SHARED/shop/compose.yaml"
    cd "$SHARED/shop" || return
}
setup() { [ "$DRIVER" = bridge ] || weft setup compose "$@"; }
compose() { (cd "$SHARED/shop" && docker compose "$@"); }
up() { compose up -d --no-deps "$@"; }

# set_up_and_undo FILE: checks that the shared file `own` counts as an override with this name, and comes back unchanged.
set_up_and_undo() {
    files tiers
    cp ../own "$1"
    setup
    setup
    [ "$(compose config | grep -c mine)" = 2 ]
    setup --undo
    cmp ../own "$1"
    [ "$(find . -mindepth 1 -maxdepth 1 | wc -l)" = 2 ]
}

# replica SERVICE: starts one more container of a service, which on weft is the first of its host.
replica() { up --scale "$1=$([ "$DRIVER" = bridge ] && echo "$HOST" || echo 1)" "$1"; }

# ask SERVER PORT [PREFIX...]: prints what a name server answers over UDP for a name that the test's servers have.
ask() { "${@:3}" timeout 3 busybox nslookup -type=a own.test "$1:$2" | grep -o 192.0.2.53; }

# known CONTAINER NAME...: like `look`, but an answer of the outside server counts as none.
known() { look "$@" | sed s/203.0.113.1/none/; }

# The addresses and the short id that a container of any host had when it was created.
address() { cut -d' ' -f1 "$SHARED/$1"; }
address6() { cut -d' ' -f2 "$SHARED/$1"; }
short_id() { cut -d' ' -f3 "$SHARED/$1" | cut -c-12; }

look() { docker exec "$1" probe look "${@:2}"; }
reverse() { docker exec "$1" probe reverse "${@:2}"; }

# fetch CLIENT TARGET: fails unless the target answers within two seconds.
fetch() { docker exec "$1" timeout 2 wget -qO- "http://$2/"; }

# first_words CONTAINER: what both probes have printed in its first process.
first_words() { docker logs "$1" | grep -q musl && docker logs "$1"; }

# inside CONTAINER COMMAND...: runs a program of the host in a container's network namespace.
inside() { nsenter -n -t "$(docker inspect -f '{{.State.Pid}}' "$1")" "${@:2}"; }

# outside COMMAND...: runs a program on a machine beside the host, which is 198.51.100.1 and 2001:db8::1 to it.
outside() {
    if [ ! -e /run/netns/outside ]; then
        ip netns add outside
        ip link add lan up type veth peer name eth0 netns outside
        printf 'address add %s dev lan nodad\n' 198.51.100.1/24 2001:db8::1/64 | ip -batch -
        printf 'address add %s dev eth0 nodad\n' 198.51.100.9/24 2001:db8::9/64 | ip -n outside -batch -
        ip -n outside link set eth0 up
    fi 2>/dev/null
    nsenter --net=/run/netns/outside "$@"
}

# soon COMMAND...: repeats a command until it succeeds.
soon() {
    until "$@"; do
        [ $SECONDS -lt 40 ] || return 1
        sleep 0.2
    done
}

# Prints `ADDRESS CONTAINER@NETWORK` for each address of this host's containers.
endpoints() {
    # shellcheck disable=SC2016
    local format='{{range $net, $_ := .NetworkSettings.Networks}}{{.IPAddress}} {{$.Name}}@{{$net}}
{{.GlobalIPv6Address}} {{$.Name}}@{{$net}}(6)
{{end}}'
    docker ps -q | xargs -r docker inspect -f "$format" | tr -d /
}

clear_host() {
    docker ps -aq | xargs -r docker rm -f
    docker network ls -f type=custom --format '{{.Name}}' | grep -vxE "weft|$MAIN|docker_gwbridge" | xargs -r docker network rm
}
