# A container with the probes and servers, which answers on port 80 with the name of its project.
services:
  base:
    image: busybox
    stop_signal: KILL
    command: sh -c 'echo $COMPOSE_PROJECT_NAME >/tmp/index.html; exec httpd -f -h /tmp'
    environment:
      PATH: /bin:/shared/bin:/servers/usr/bin:/servers/usr/sbin
      LD_LIBRARY_PATH: $LIBRARIES
    volumes:
      - /lib:/lib:ro
      - /lib64:/lib64:ro
      - $SHARED:/shared:ro
      - $SHARED/nsswitch.conf:/etc/nsswitch.conf:ro
      - $SERVERS:/servers:ro
      - $HERE:/here:ro
