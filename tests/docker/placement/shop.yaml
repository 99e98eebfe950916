# The project of docs/reference/compose.md. There is no registry, so PostgreSQL is mounted into busybox.
x-busybox: &busybox
  image: busybox
  stop_signal: KILL
  environment: { PATH: "/bin:$APPLICATIONS/bin", PGHOST: db, PGUSER: postgres, PGDATA: /var/lib/postgresql/data }
  volumes: [&lib "/lib:/lib:ro", &lib64 "/lib64:/lib64:ro", &programs "$APPLICATIONS:$APPLICATIONS:ro"]

services:
  db:
    <<: *busybox
    stop_signal: INT
    volumes: [*lib, *lib64, *programs, "data:/var/lib/postgresql/data"]
    command:
      - sh
      - -ec
      - |
        echo postgres:x:70:70::/:/bin/sh >>/etc/passwd; chmod 1777 /tmp
        if [ ! -e $$PGDATA/PG_VERSION ]; then
          chown 70 $$PGDATA; su -p postgres -c 'initdb --no-sync'; echo host all all all trust >>$$PGDATA/pg_hba.conf
        fi
        exec su -p postgres -c 'exec postgres -h 0.0.0.0'
    healthcheck: { test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 1m }

  migrate:
    <<: *busybox
    depends_on: { db: { condition: service_healthy } }
    command: psql -c 'select pg_sleep(2); create table if not exists stock (item int)'

  # It fails unless the table exists when it starts.
  web:
    <<: *busybox
    depends_on: { migrate: { condition: service_completed_successfully } }
    command: sh -ec 'psql -c "table stock"; exec nc -ll -p 80 -e psql -Atc "select count(*) from stock"'

  proxy:
    <<: *busybox
    depends_on: [web]
    ports: ["80:80"]
    command: nc -ll -p 80 -e nc web 80

volumes:
  data:
