#!/bin/bash
# rpm.sh FILE: installs the package, starts its router and removes it, on a throw-away copy of this machine's files.
set -euo pipefail
[ $$ = 1 ] || exec unshare --mount --net --pid --fork --mount-proc "$0" "$@"

mount -t tmpfs tmpfs /run
mount -t sysfs sysfs /sys
for folder in etc usr var; do
  mkdir /run/$folder /run/$folder-work
  mount -t overlay overlay -o lowerdir=/$folder,upperdir=/run/$folder,workdir=/run/$folder-work /$folder
done
ip link set lo up

# Debian would keep the database in the home folder.
rpm() { command rpm --dbpath /run/rpmdb "$@"; }

# rpm does not know that dpkg has installed a shell.
rpm --install --nodeps "$1"
rpm --verify --nodeps weft
test -f /usr/share/zsh/site-functions/_weft
/usr/bin/weft launch
/usr/bin/weft status
/usr/bin/weft stop
rpm --erase weft
for file in $(rpm --query --list --package "$1"); do
  [ ! -e "$file" ] || { echo "$file is left"; exit 1; }
done
echo "rpm: installed, started and removed"
