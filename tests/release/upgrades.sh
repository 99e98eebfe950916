#!/bin/bash
# upgrades.sh NETNS PACKAGE...: installs the first package, and upgrades to each of the others while two more hosts use
# this one. Nothing may fail. NETNS is the program of tests/netns, for its helpers.
# It changes the machine for good: `cargo xtask machines --upgrades N` runs it on an emulated one.
set -euo pipefail
netns=$1
export DEBIAN_FRONTEND=noninteractive WEFT_PASSWORD=0123456789abcdef01

# on HOST COMMAND...: host 1 is this machine, and the others are namespaces.
declare -A hosts=([1]=$$)
on() { nsenter --target "${hosts[$1]}" --mount --net --uts --wd="$PWD" "${@:2}"; }
# inside HOST COMMAND...: in its container.
inside() { on "$1" ip netns exec "c$1" "${@:2}"; }
# helper HOST TASK...: performs a task there until its input ends.
helper() {
  NETNS_TASK="${*:2}" inside "$1" "$netns" --exact helper::helper --nocapture |
    sed -n '/helper: ready/d; s/.*helper: //p'
}

add_host() {
  unshare --mount --net --uts sleep infinity &>/dev/null &
  hosts[$1]=$!
  until [ "$(cat /proc/$!/comm)" = sleep ]; do sleep 0.01; done
  ip link add "h$1" up master lan type veth peer name eth0 netns $!
  on "$1" sh -ec "hostname h$1; mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /var/lib; mount -t sysfs sysfs /sys
    ip link set lo up; ip link set eth0 up; ip addr add 198.19.0.$1/24 dev eth0
    ./weft launch --docker-socket= --no-plugin --no-proxy 198.19.0.1"
}

attach_again_and_again() {
  local tried=0 failed=0
  ip netns add visitor
  # The status is 1 at the end of the input, and above 128 when the time is over.
  while read -rt 0.5 || (($? > 1)); do
    tried=$((tried + 1))
    { weft attach netns:visitor && weft detach netns:visitor; } >/dev/null || failed=$((failed + 1))
  done
  echo "$tried $failed"
}

upgrade() {
  local old new
  old=$(systemctl show --value -p MainPID weft)
  apt-get install -y "$1" >apt.log 2>&1 || { cat apt.log && false; }
  new=$(systemctl show --value -p MainPID weft)
  echo "$(dpkg-query -W weft): process $new follows $old at $SECONDS s"
  [ "$new" != "$old" ]
  [ "/proc/$new/exe" -ef /usr/bin/weft ]
}

apt-get install -y "$2" >/dev/null
cp /usr/bin/weft .
ip link add lan up type bridge
ip addr add 198.19.0.1/24 dev lan
iptables -A FORWARD -i lan -o lan -j ACCEPT
# Queries and closed connections keep 9,000 flows tracked, more than the kernel allows itself with 1 GB of memory.
modprobe nf_conntrack
sysctl -q net.netfilter.nf_conntrack_max=65536
echo "WEFT_PASSWORD=$WEFT_PASSWORD" >/etc/default/weft
systemctl enable --now weft
add_host 2
add_host 3
for host in 1 2 3; do
  on $host ip netns add c$host
  on $host ./weft attach --name c$host --label host=$host 10.32.7.$host/12 netns:c$host
done
weft service add web --port 8080 --label host=1 --address 10.32.7.7/12
sleep infinity 2>/dev/null | helper 1 service-serve &>/dev/null &
inside 1 iperf3 --server --daemon
until [[ $(helper 3 service-call 10.32.7.7:8080 1) = 10.32.7.1* ]] && inside 2 ping -c 1 -W 1 10.32.7.1 >/dev/null; do
  ((SECONDS < 120))
done

mkfifo end
tasks=()
helper 2 steady ping 10.32.7.1 <end >pings & tasks+=($!)
helper 1 steady query c2.weft.local <end >queries & tasks+=($!)
helper 3 steady connect 10.32.7.7:8080 <end >connections & tasks+=($!)
helper 3 service-stay 10.32.7.7:8080 <end >stay & tasks+=($!)
attach_again_and_again <end >attaches & tasks+=($!)
inside 2 iperf3 --client 10.32.7.1 --bitrate 5M --length 8K --time 0 --interval 0 --pidfile stream.pid >stream 2>&1 &
stream=$! begin=$SECONDS
# The tasks' input ends with the loop.
for package in "${@:3}"; do upgrade "$package"; done 3>end
echo "$(($# - 2)) upgrades in $((SECONDS - begin)) s"
echo "flows tracked in its container: $(inside 1 sysctl -n net.netfilter.nf_conntrack_count)"
kill "$(tr -d '\0' <stream.pid)"
wait $stream || true
grep sender stream
for task in "${tasks[@]}"; do wait "$task"; done

status=0
for what in pings queries connections attaches; do
  read -r tried failed longest <$what
  echo "$what: $tried tried, $failed failed${longest:+, the longest took $((longest / 1000)) ms}"
  tail -n +2 $what
  ((tried > 0 && failed == 0)) || status=1
done
# A second line would say why the connection has ended.
tail -n +2 stay | grep . && status=1
[ "$(systemctl show --value -p NRestarts weft)" = 0 ]
exit $status
