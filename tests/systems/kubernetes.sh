# Builds the parts of a Kubernetes cluster that Debian has: etcd, and a node's linux, initrd and root directory with
# containerd. The test adds kubelet, its credentials and the driver's image.
root=$PWD/root boot=$work/boot initrd=$work/initrd pod=$work/pod
use_archive bookworm main
unpack "$boot" etcd-server "$(own_apt install --simulate linux-image-cloud-amd64 | awk '/^Inst linux-image-[0-9]/ { print $2 }')"
cp "$boot"/boot/vmlinuz-* linux
cp "$boot/usr/bin/etcd" .
unpack "$pod" busybox-static
for applet in $("$pod/bin/busybox" --list | grep -vx busybox); do ln -s busybox "$pod/bin/$applet"; done
cp -a "$pod" "$initrd"
cp -a "$pod" "$root"
fetch_with_dependencies containerd runc mount
unpack "$root"
rm -r "$root"/usr/share "$root"/usr/lib/*/gconv "$root"/usr/bin/containerd-shim{,-runc-v1}
mkdir -p "$initrd"/{dev,root} "$root"/{dev,proc,sys,run,tmp,images,var/log,etc/cni/net.d}

# One image serves as the sandbox and as the workload.
umoci init --layout "$work/image"
umoci new --image "$work/image:test"
tar -cf "$work/layer" -C "$pod" .
umoci raw add-layer --image "$work/image:test" "$work/layer"
umoci config --image "$work/image:test" --config.cmd /bin/sleep --config.cmd 86400 --config.env PATH=/bin
tar -cf "$root/images/busybox" -C "$work/image" .

modules=$(echo virtio{,_ring,_pci_legacy_dev,_pci_modern_dev,_pci,_blk} {,net_}failover virtio_net overlay loop libcrc32c xfs)
for module in $modules; do find "$boot/lib/modules" -name "$module.ko" -exec cp {} "$initrd" \;; done
cat > "$initrd/init" <<SCRIPT
#!/bin/sh
mount -t devtmpfs dev /dev
for module in $modules; do insmod "/\$module.ko"; done
mount -t ext4 /dev/vda /root
mount --move /dev /root/dev
exec switch_root /root /bin/init
SCRIPT

printf '%s\n' ::sysinit:/etc/rc ttyS0::respawn:-/bin/sh > "$root/etc/inittab"
echo 'export PS1=; stty -echo; echo GUEST ready' > "$root/etc/profile"
echo root:x:0:0::/:/bin/sh > "$root/etc/passwd"
touch "$root"/etc/{hosts,resolv.conf,machine-id,os-release}
echo '{"cniVersion": "0.4.0", "name": "none", "type": "loopback"}' > "$root/etc/cni/net.d/none.conf"
cat > "$root/etc/containerd/config.toml" <<'CONFIG'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/busybox:test"
disable_apparmor = true
CONFIG
cat > "$root/etc/kubelet.yaml" <<'CONFIG'
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
enableServer: false
makeIPTablesUtilChains: false
syncFrequency: 5s
CONFIG
cat > "$root/etc/rc" <<'SCRIPT'
#!/bin/sh
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t tmpfs run /run
mount --make-rshared /
hostname "$name"
ip link set lo up
ip link set eth0 up
ip address add "$address/24" dev eth0
setsid containerd > /var/log/containerd 2>&1 &
until ctr version > /dev/null 2>&1; do sleep 1; done
for image in /images/*; do ctr -n k8s.io images import --base-name "localhost/${image##*/}" "$image"; done
setsid kubelet --config /etc/kubelet.yaml --kubeconfig /etc/kubeconfig --node-ip "$address" > /var/log/kubelet 2>&1 &
SCRIPT
chmod +x "$initrd/init" "$root/etc/rc"
bsdtar --format newc -cf initrd -C "$initrd" .
