# The init of a source host in new mount and PID namespaces: host.sh PLATFORM PROGRAMS DEBIAN_DISK NEWER_QEMU, in an empty directory.
set -euo pipefail
here=$(dirname "$0")
export PATH=/run/bin:/usr/sbin:/usr/bin:/sbin:/bin

cp "$3" root.raw
mmd -i root.raw@@1M ::EFI/BOOT
mcopy -i root.raw@@1M ::EFI/debian/grubx64.efi ::EFI/BOOT/BOOTX64.EFI
cp "$here"/{guest.sh,web.xml,100.conf} .
root="root.raw?offset=$((33 << 20))"
{ debugfs -R 'cat /etc/inittab' "$root"; echo '::once:/bin/sh /etc/guest.sh'; } > inittab
printf '%s\n' 'cd /etc' 'rm inittab' 'write inittab inittab' 'write guest.sh guest.sh' | debugfs -w "$root"
qemu-img convert -O qcow2 root.raw root.qcow2
cp /usr/share/OVMF/OVMF_VARS_4M.fd vars.raw
rm root.raw

ssh-keygen -q -t ed25519 -N '' -f key
echo "source $(cat key.pub)" > known_hosts
printf '#!/bin/sh\nexec %s -F none -i %s -oUserKnownHostsFile=%s -oHostKeyAlias=source -oHostName=127.0.0.1 "$@"\n' \
    "$(command -v ssh)" "$PWD/key" "$PWD/known_hosts" > ssh
chmod 755 . ssh

mount -t tmpfs -o mode=755 run /run
mkdir -p /run/{bin,etc,work,lock,sshd,qemu-server,images}
mount -t sysfs -o ro sys /sys
mount --bind . /run/images
mount -t overlay -o "lowerdir=/usr:$2/usr" usr /usr
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work etc /etc
mount -t tmpfs -o mode=755 var /var
mount -t tmpfs shm /dev/shm
mkdir /var/tmp
ln -s /run /run/images /var
cd /var/images
printf '%s\n' root:*:0:0::/run:/bin/bash sshd:*:100:100::/:/bin/false libvirt-qemu:*:64055:64055::/:/bin/false > /etc/passwd
printf '%s\n' root:x:0: libvirt-qemu:x:64055: > /etc/group
rm -rf /etc/{shadow,nsswitch.conf,libvirt,pve}

program() { { echo '#!/bin/bash'; cat; } > "/run/bin/$1"; chmod +x "/run/bin/$1"; }
# A command that matches the pattern in the file `break` waits until the test removes `paused`.
for name in virsh qemu-nbd; do program $name <<'SCRIPT'
cd /var/images
if [ -e break ] && grep -qf break <<< "$0 $*" && mv break paused; then
    while [ -e paused ]; do sleep 0.05; done
fi
exec "/usr/bin/${0##*/}" "$@"
SCRIPT
done

if [ "$1" = libvirt ]; then
    mkdir /etc/libvirt
    printf '%s\n' 'security_driver="none"' 'stdio_handler="file"' cgroup_controllers=[] namespaces=[] remember_owner=0 > /etc/libvirt/qemu.conf
    printf '%s\n' 'auth_unix_rw="none"' 'auth_unix_ro="none"' > /etc/libvirt/libvirtd.conf
    libvirtd &
    until virsh define web.xml; do sleep 0.2; done
    program boot <<< 'virsh start web'
else
    # Debian has no Proxmox VE. This is QEMU with Proxmox's paths, device IDs and PCI addresses, and a disk
    # in the style of each of its versions 9 and 8. Paths are absolute, because a daemonized QEMU changes to the root directory.
    mkdir -p /etc/pve/qemu-server
    cp 100.conf /etc/pve/qemu-server
    program kvm <<< "exec '$4' -L /usr/share/seabios \"\$@\""
    program pvesm <<< 'echo "/var/images/${2##*/}"'
    program boot <<'SCRIPT'
cd /var/images
kvm -daemonize -pidfile /run/qemu-server/100.pid -qmp unix:/run/qemu-server/100.qmp,server=on,wait=off \
    -nodefaults -display none -m 384 -serial file:console \
    -drive if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.fd -drive if=pflash,format=raw,id=drive-efidisk0,file=$PWD/vars.raw \
    -object throttle-group,id=limits -blockdev qcow2,node-name=root,file.driver=file,file.filename=$PWD/root.qcow2 \
    -blockdev throttle,node-name=drive-scsi0,throttle-group=limits,file=root \
    -device virtio-scsi-pci -device scsi-hd,drive=drive-scsi0,id=scsi0,bootindex=100 \
    -drive if=none,id=drive-virtio1,format=raw,discard=unmap,file=$PWD/data.raw -object iothread,id=io -device virtio-blk-pci,drive=drive-virtio1,id=virtio1,iothread=io \
    -netdev user,id=net0,restrict=on -device virtio-net-pci,netdev=net0,addr=0x12,romfile= "$@"
SCRIPT
    program monitor <<'SCRIPT'
perl -MIO::Socket::UNIX -e 'my $qemu = IO::Socket::UNIX->new("/run/qemu-server/100.qmp") or die;
    print $qemu qq({"execute":"qmp_capabilities"}{"execute":"human-monitor-command","arguments":{"command-line":"@ARGV"}});
    while (<$qemu>) { print, exit if /^\{"return": "/ }' -- "$@"
SCRIPT
    # Like `qm snapshot --vmstate 1`, this saves the dirty bitmaps with the memory.
    program snapshot <<'SCRIPT'
set -e; cd /var/images
monitor stop; monitor migrate_set_capability dirty-bitmaps on; monitor migrate -d "exec:cat>$PWD/memory"
until monitor info migrate | grep -q completed; do sleep 0.1; done
mkdir snapshot; cp root.qcow2 data.raw vars.raw snapshot
monitor cont
SCRIPT
    program rollback <<'SCRIPT'
set -e; cd /var/images
monitor quit; while [ -e /run/qemu-server/100.pid ]; do sleep 0.1; done
cp snapshot/* .
boot -incoming "exec:cat $PWD/memory"
while monitor info status | grep -q inmigrate; do sleep 0.1; done
monitor cont
SCRIPT
fi
/usr/sbin/sshd -D -e -f /dev/null -h /var/images/key -oListenAddress=127.0.0.1 -oAuthorizedKeysFile=/var/images/key.pub \
    -oStrictModes=no -oSetEnv=PATH=$PATH &
wait
