#!/bin/sh
# Brings up a lab whose hosts join by invitation, each with one container. The flags are for all routers.
#   lab-up.sh WEFT LAB HOSTS [FLAG…]
set -eu
weft=$1 lab=$2 hosts=$3
shift 3
on() { "$weft" lab exec --name "$lab" "$@"; }

"$weft" lab up --name "$lab" --hosts "$hosts" --no-router
trap '"$weft" lab down --name "$lab"' EXIT
on host1 weft launch "$@"
on host1 weft attach --name c1 netns:c1
for n in $(seq 2 "$hosts"); do
  on host1 weft invite | on "host$n" weft join - "$@"
  on "host$n" weft attach --name "c$n" "netns:c$n"
  on c1 timeout 60 sh -c "until weft lab ping c$n; do sleep 0.1; done"
done
trap - EXIT
