# Builds linux and initrd: Debian's cloud kernel, which runs an iperf3 server at the kernel argument `address`.
root=$work/root boot=$work/boot
use_archive bookworm main
unpack "$boot" "$(cloud_kernel)"
fetch_with_dependencies busybox-static libiperf0
unpack "$root" iperf3
rm -r "$root"/usr/share "$root"/usr/lib/*/gconv
mkdir -p "$root"/{dev,proc,tmp}
modules=$(echo virtio{,_ring,_pci_legacy_dev,_pci_modern_dev,_pci} failover net_failover virtio_net)
for module in $modules; do find "$boot/lib/modules" -name "$module.ko" -exec cp {} "$root" \;; done
cat > "$root/init" <<SCRIPT
#!/bin/busybox sh
/bin/busybox mount -t proc proc /proc
mount -t devtmpfs dev /dev
for module in $modules; do insmod "/\$module.ko"; done
ip address add "\$address/24" dev eth0
ip link set eth0 up
exec /usr/bin/iperf3 --server --interval 0 --forceflush
SCRIPT
chmod +x "$root/init"
cp "$boot"/boot/vmlinuz-* linux
bsdtar --format newc -cf initrd -C "$root" .
