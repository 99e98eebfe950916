# shellcheck shell=sh
# Runs Postfix in a container. It trusts the clients in its own subnets, and delivers nothing.
set -e
echo postfix:x:100:100::/:/bin/false >>/etc/passwd
echo nobody:x:65534:65534::/:/bin/false >>/etc/passwd
printf 'postfix:x:100:\npostdrop:x:101:\n' >>/etc/group
mkdir -p /etc/postfix /var/lib/postfix /var/spool/postfix
cd /var/spool/postfix
mkdir pid private public incoming
chown postfix private public incoming /var/lib/postfix
cat >/etc/postfix/main.cf <<END
compatibility_level = 3.6
myhostname = mail.test
mynetworks_style = subnet
inet_protocols = all
alias_maps =
local_recipient_maps =
smtpd_peername_lookup = no
smtpd_client_event_limit_exceptions = static:all
daemon_directory = /servers/usr/lib/postfix/sbin
import_environment = LD_LIBRARY_PATH MAIL_CONFIG
END
cat >/etc/postfix/master.cf <<END
25 inet n - n - - smtpd
cleanup unix n - n - 0 cleanup
rewrite unix - - n - - trivial-rewrite
END
exec /servers/usr/lib/postfix/sbin/master -d
