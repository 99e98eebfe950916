# shellcheck shell=sh
# Reads all rows and inserts one, again and again. It reports to a named pipe, which a read-only mount lets it write to.
exec >/shared/reports
read -r host </host
while sleep 0.4; do
  # A row's number is the machine's uptime and the host's number, so that no two copies of the database share one.
  read -r uptime _ </proc/uptime
  row=${uptime%.*}${uptime#*.}$host
  echo "began $row"
  rows=$(timeout 3 psql -Atc 'table stock') || continue
  # A pipe keeps the writes of several clients apart only if they are short.
  echo "$rows" | xargs -n 300 echo found "$row"
  echo "read $row"
  timeout 3 psql -qc "insert into stock values ($row)" && echo "acknowledged $row"
done
