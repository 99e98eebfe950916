# shellcheck shell=bash
# The words of a history's steps. SHARED is a folder of all hosts, and NEW and OLD are the
# programs under test and of the last release. With REFERENCE, all networks are plain bridges of Docker's.

[ -z "$REFERENCE" ] || weft() { :; }

# Makes this host run the last release, if the argument is `old`.
choose_release() { [ "$1" != old ] || ln -sf "$OLD" /run/bin/weft; }
has_weft_network() { [ -z "$REFERENCE" ] || ensure weft; until docker network inspect weft >/dev/null 2>&1; do sleep 0.2; done; }
launch() { choose_release "${1:-}"; weft launch && has_weft_network; }
join() { choose_release "${1:-}"; weft join "$TOKEN" && has_weft_network; }
upgrade() { ln -sf "$NEW" /run/bin/weft; heal; weft restart; }
# The last release joins no bridges.
is_possible() { [ -n "$REFERENCE" ] || [[ $1 != mesh && $1 != shop ]] || [[ $(weft --version) != *' 0.4.'* ]]; }

subnet() { case $1 in weft) echo 10.32.0.0/12 ;; blog_default) echo 10.68.0.0/22 ;; mesh) echo 172.16.200.0/22 ;; esac; }
# Prints the option for the fixed address of the container cN on a network.
fixed() { case $1 in weft) echo "--ip 10.32.7.20$2" ;; blog_default) echo "--ip 10.68.3.20$2" ;; mesh) echo "--ip 172.16.203.20$2" ;; esac; }
backend() { echo "-l weft.service=vip-${1/_/-} -l weft.service.ports=80 -l weft.service.subnet=$(subnet "$1")"; }

ensure() {
  local options=()
  ! docker network inspect "$1" >/dev/null 2>&1 || return 0
  [ "$1" = local ] || options=(--subnet "$(subnet "$1")")
  case $REFERENCE$1 in
    blog_default) options+=(-d weft --ipam-driver weft -o weft.project=blog -o weft.network=blog_default) ;;
    mesh) options+=(--ipam-driver weft-bridge -o com.docker.network.driver.mtu=1376) ;;
  esac
  docker network create "${options[@]}" "$1"
}
# run NAME NETWORK [OPTION...]
run() { is_possible "$2" || return 0; ensure "$2" && docker run -d --name "$1" --net "${@:2}" server; }
# connect NAME NETWORK [OPTION...]
connect() { is_possible "$2" || return 0; ensure "$2" && docker network connect "${@:3}" "$2" "$1"; }
compose() {
  is_possible shop || return 0
  cd "$SHARED/shop" && { [ -e compose.override.yaml ] || weft setup compose; } && docker compose --progress quiet "$@"
}
pid_of() { docker inspect -f '{{.State.Pid}}' "$1"; }
inside() { nsenter -n -t "$(pid_of "$1")" "${@:2}"; }
# Kills a container's process, and waits until Docker has dealt with that.
crash() {
  local pid; pid=$(pid_of "$1") && [ "$pid" != 0 ] && kill -9 "$pid" || return 0
  while [[ $(docker inspect -f '{{.State.Pid}} {{.State.Restarting}}' "$1") == @("$pid "*|*true) ]]; do sleep 0.1; done
}
restart_all() { docker ps -q | xargs -r -n 1 -P 8 docker restart; }

policy() {
  weft policy apply - <<END
{ metadata: { name: db }, spec: { podSelector: { matchLabels: { role: db } },
  ingress: [{ from: [{ podSelector: { matchLabels: { role: web } } }] }] } }
END
}
no_policy() { weft policy remove db; }
publish() { weft service add front --label weft.service=vip-weft --port 80 --publish 9000:80; }
no_publish() { weft service remove front; }

stop_router() { weft stop; }
kill_router() { [ -n "$REFERENCE" ] || kill -9 "$(cat /run/weft/weft.pid)"; }
partition() { nft 'table inet cut { chain c { type filter hook input priority 0; ip saddr 10.77.0.0/28 drop; }; }'; }
reload_firewall() { local rules; rules=$(iptables-save); nft flush ruleset; iptables-restore <<<"$rules"; }
heal() { nft delete table inet cut 2>/dev/null; weft report >/dev/null 2>&1 || weft launch || [ $? = 3 ]; }
stop_docker() {
  local pid; pid=$(cat /run/docker.pid); kill "$@" "$pid"
  while [ -e "/proc/$pid" ]; do sleep 0.1; done
}
