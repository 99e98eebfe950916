# shellcheck shell=bash
# The words of a history's steps. SHARED is a folder of all hosts, DISKS has each host's files, and NEW and OLD are the
# programs under test and of the last release. With REFERENCE, all networks are plain bridges of Docker's.

[ -z "$REFERENCE" ] || weft() { :; }

# Makes this host run the last release, if the argument is `old`.
choose_release() { [ "$1" != old ] || ln -sf "$OLD" /run/bin/weft; }
has_weft_network() { [ -z "$REFERENCE" ] || ensure weft; until docker network inspect weft >/dev/null 2>&1; do sleep 0.2; done; }
launch() { choose_release "${1:-}"; weft launch && has_weft_network; }
join() { choose_release "${1:-}"; weft join "$TOKEN" && has_weft_network; }
upgrade() { ln -sf "$NEW" /run/bin/weft; heal; weft restart; }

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
run() { ensure "$2" && docker run -d --name "$1" --net "${@:2}" server; }
# connect NAME NETWORK [OPTION...]
connect() { ensure "$2" && docker network connect "${@:3}" "$2" "$1"; }
compose() {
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

# A rolling update of a service beside short jobs, which leaves nothing behind.
deploy() {
  for version in 1 2 3; do
    for _ in 1 2; do docker run --rm --net weft busybox true & done
    run "app$version" weft -l weft.service=app -l weft.service.ports=80
    [ $version = 1 ] || docker rm -f "app$((version - 1))"
    wait
  done
  docker rm -f app3
}
add_planted() { weft service add planted --label "app=$1" --port "$2"; }
mend_planted() {
  add_planted planted 80
  timeout 60 sh -c 'while weft check | grep planted; do sleep 1; done'
  weft service remove planted; docker rm -f backend
}
break_target_port() { run backend weft -l app=planted; add_planted planted 80:81; }
mend_target_port() { mend_planted; }
break_selector() { run backend weft -l app=planted; add_planted misspelt 80; }
mend_selector() { mend_planted; }
break_gateway() { weft gateway add planted --to 192.0.2.0/24 --host misspelt; }
mend_gateway() { weft gateway remove planted; }
break_name() {
  weft apply -f - <<<'{ apiVersion: weft/v1, kind: Name, metadata: { name: billing }, spec: { addresses: [192.0.2.7] } }'
  run claimant weft -l weft.service=billing -l weft.service.ports=80
}
mend_name() { docker rm -f claimant; }
drop() { nft "table inet cut { chain c { type filter hook prerouting priority -300; $* drop; }; }"; }
break_name_server() { drop udp sport 53; docker run -d --name asker --net weft busybox sh -c 'while :; do nc -w 1 a.example 80; sleep 1; done'; }
mend_name_server() { docker rm -f asker; heal; }
break_udp() { drop ip saddr 10.77.0.2 udp dport 6783; }
mend_udp() { heal; }
break_router() { weft stop; }
mend_router() { weft launch; }
