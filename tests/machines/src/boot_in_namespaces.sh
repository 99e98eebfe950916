# shellcheck shell=bash
# Boots a machine's disk on this kernel, as the first process of new namespaces. Its systemd cannot set the clock, load
# modules, open devices, or write any kernel setting other than those of its own network.
#   boot_in_namespaces.sh NAME DISK FOLDER
set -eu
name=$1 disk=$2 root=$3
mkdir -p "$root"
mount -o loop "$disk" "$root"
cd "$root"
echo "$name" >etc/hostname

mount -t proc proc proc
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/pts dev/shm dev/net
for device in null zero full random urandom tty net/tun; do cp -a "/dev/$device" "dev/$device"; done
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

# These units would manage the kernel or its devices.
for unit in {apparmor,console-getty,e2scrub_reap}.service systemd-{binfmt,modules-load,udevd,udev-trigger}.service \
  systemd-{random-seed,remount-fs}.service fstrim.timer sys-kernel-{debug,tracing,config}.mount dev-hugepages.mount; do
  ln -sf /dev/null "etc/systemd/system/$unit"
done
# A new network namespace inherits these, whereas a new kernel has them off.
for setting in proc/sys/net/{ipv4/ip_forward,bridge/bridge-nf-call-ip{,6}tables}; do
  [ ! -e "$setting" ] || echo 0 >"$setting"
done

pivot_root . mnt
cd /
hash -r
umount -l /mnt
exec env -i container=other \
  setpriv --bounding-set -sys_time,-sys_module,-sys_rawio,-mac_admin,-audit_control,-audit_read,-syslog /sbin/init
