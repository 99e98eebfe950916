# shellcheck shell=sh
# relay.sh SERVER: prints the code with which a mail server answers a recipient in a foreign domain.
for line in 'HELO client.test' 'MAIL FROM:<a@client.test>' 'RCPT TO:<b@foreign.test>' QUIT; do
    sleep 0.3
    printf '%s\r\n' "$line"
done | busybox nc -w 3 "$1" 25 | sed -n 4p | cut -c-3
