# shellcheck shell=bash
# The further words of a history with data. Each host has a checkout, and `$SHARED/commits` stands in for Git.

mkdir -p /opt/shop "$SHARED/commits" && cd /opt/shop || exit

compose() { timeout 30 docker compose --progress quiet "$@"; }
up() { compose up -d; }
is_off_weft() { [ "$(docker network inspect -f '{{.IPAM.Driver}}' shop_default 2>/dev/null)" = default ]; }
# Compose races with itself if one `up` both removes a container and recreates its network, and then needs a `down`.
deploy_project() { if is_off_weft; then up || { compose down && up; }; else up; fi; }

commits() { find "$SHARED/commits" -mindepth 1 -maxdepth 1 | wc -l; }
commit() { cp -a . "$SHARED/commits/$(commits)"; }
# Checks out the commit with this number. The first is 0, and has no placement.
checkout() { find . -mindepth 1 -delete && cp -a "$SHARED/commits/$1/." .; }
pull() { checkout $(($(commits) - 1)); }
# Checks out the files of so many commits ago.
roll_back() { checkout $(($(commits) > $1 ? $(commits) - $1 - 1 : 0)); }
# Commits the placement of the database on the host with this number, or its removal.
place() { weft setup compose --place "db=${1:+node0$1}" && commit; }
first_commit() { cp "$SHARED/compose.yaml" . && weft setup compose && commit; }

run_database() { compose run --rm -T --use-aliases db timeout 3 sh /shared/database.sh; }
up_through() { DOCKER_HOST=unix://$DISKS/node0$1/run/docker.sock up; }
discard() { docker ps -aqf volume=shop_data | xargs -r docker rm -f && docker volume rm -f shop_data; }

# Prints nothing with a release that lacks the command.
take() { ! weft project take --help >/dev/null 2>&1 || weft project take db --json; }

# The parts of the manual's move, before its `take`.
has_database() { [ -e /var/lib/docker/volumes/shop_data/_data/cluster ] && docker inspect shop-db-1 >/dev/null; }
copy_out() { docker stop shop-db-1 && docker cp shop-db-1:/var/lib/postgresql/data - >"$SHARED/db.tar"; }
copy_in() {
  # Compose cannot recreate the network for one service while the others run on it.
  ! is_off_weft || docker compose -p shop down
  discard && pull && place "$(cat /opt/number)" && compose up --no-start --no-deps db &&
    docker cp - shop-db-1:/var/lib/postgresql <"$SHARED/db.tar"
}

is_connected() { [ "$(weft status connections | grep -c established)" -ge 2 ]; }
wait_for_peers() { for _ in {1..300}; do is_connected && return; sleep 0.2; done; weft status connections >&2; false; }
