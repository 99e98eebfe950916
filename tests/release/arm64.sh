#!/bin/bash
# arm64.sh ROOT X86-ARCHIVE ARM-ARCHIVE: a router on an emulated arm64 machine exchanges frames with one here, by each cipher.
# ROOT has Debian's kernel and busybox for arm64.
set -euo pipefail
[ $$ = 1 ] || exec unshare --mount --net --pid --fork --kill-child --mount-proc "$0" "$@"
root=$1
export WEFT_PASSWORD=0123456789abcdef

mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/lib
mount -t sysfs sysfs /sys
mkdir -p /run/trial/guest/{bin,proc,sys,dev,run,modules}
cd /run/trial
tar -xf "$2" weft
tar -xf "$3" -C guest/bin weft
cp "$root/bin/busybox" guest/bin/
modules="virtio virtio_ring virtio_mmio failover net_failover virtio_net tun veth llc stp bridge"
for module in $modules; do find "$root/lib/modules" -name "$module.ko" -exec cp {} guest/modules \;; done
cat >guest/init <<END
#!/bin/busybox sh
export PATH=/bin
/bin/busybox mount -t proc proc /proc
/bin/busybox --install -s /bin
mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
for module in $modules; do insmod /modules/\$module.ko; done
ip link set lo up; ip link set eth0 up; ip addr add 198.19.0.2/24 dev eth0
export WEFT_PASSWORD=$WEFT_PASSWORD
weft launch --nickname "\$(uname -m)" --ciphers aegis-256x2,aegis-256,aes-256-gcm,chacha20-poly1305
ip addr add 10.32.0.2/12 dev weft
sleep 900
END
chmod +x guest/init
(cd guest && find . | cpio --quiet -o -H newc) >initrd

ip link set lo up
ip tuntap add lan mode tap
ip addr add 198.19.0.1/24 dev lan
ip link set lan up
qemu-system-aarch64 -machine virt -cpu max,pauth-impdef=on -m 512 -display none -serial file:console -no-reboot \
  -kernel "$root"/boot/vmlinuz-* -initrd initrd -append 'console=ttyAMA0 quiet panic=-1' \
  -netdev tap,id=lan,ifname=lan,script=no -device virtio-net-device,netdev=lan &
trap 'cat console' ERR

for cipher in aegis-256x2 aegis-256 aes-256-gcm chacha20-poly1305; do
  ./weft launch --ciphers $cipher 198.19.0.2
  ip addr replace 10.32.0.1/12 dev weft
  until ping -c 1 -W 1 10.32.0.2 >/dev/null; do
    kill -0 $!
    [ $SECONDS -lt 300 ]
  done
  # Every length of a last block, and frames of the full size.
  for size in $(seq 56 120) 1300 8000; do ping -q -c 1 -w 10 -s "$size" 10.32.0.2 >/dev/null; done
  ./weft status connections | grep aarch64 | grep -E "cipher=$cipher( |$)"
  ./weft stop >/dev/null 2>&1
done
echo "arm64: frames pass with each cipher"
