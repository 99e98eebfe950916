# There is no registry, so PostgreSQL is mounted into busybox. The volume `data` is the only writable mount.
x-busybox: &busybox
  image: busybox
  restart: always
  environment: { PATH: "/bin:$APPLICATIONS/bin", PGHOST: db, PGUSER: postgres, PGCONNECT_TIMEOUT: 2 }

services:
  db:
    <<: *busybox
    command: sh /shared/database.sh
    stop_signal: INT
    stop_grace_period: 3s
    volumes:
      - &lib /lib:/lib:ro
      - &lib64 /lib64:/lib64:ro
      - &programs $APPLICATIONS:$APPLICATIONS:ro
      - &shared $SHARED:/shared:ro
      - /usr/bin/flock:/flock:ro
      - data:/var/lib/postgresql/data

  client:
    <<: *busybox
    command: sh /shared/client.sh
    stop_signal: KILL
    volumes: [*lib, *lib64, *programs, *shared, "/opt/number:/host:ro"]

volumes:
  data:
