# shellcheck shell=sh
# Runs PostgreSQL, and first creates an empty table if the volume is empty, as the official image would.
set -e
echo postgres:x:70:70::/:/bin/sh >>/etc/passwd
chmod 1777 /tmp
cd /var/lib/postgresql/data
# PostgreSQL's own lock does not notice a server in another container, such as that of `docker compose run`.
exec 9<.
/flock -n 9
if [ ! -e cluster ]; then
  rm -rf new
  chown 70 .
  su -p postgres -c 'initdb --no-sync --wal-segsize 1 new && echo "create table stock (item bigint)" | postgres --single -F -D new postgres'
  echo host all all all trust >>new/pg_hba.conf
  mv new cluster
fi
rm -f cluster/postmaster.pid
chown -R 70 .
# The kernel outlasts a test host's power cut, so nothing needs to reach the disk.
exec su -p postgres -c 'exec postgres -F -D cluster -h 0.0.0.0'
