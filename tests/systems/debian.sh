# Builds debian.raw: Debian's signed shim, GRUB and kernel on an EFI partition without a fallback loader, and a root
# file system with busybox as init, tpm2-tools, qemu-guest-agent, and a udev that only some tests start.
root=$work/root initrd=$work/initrd esp=$work/esp/EFI/debian boot=$work/boot
use_archive bookworm main
kernel=$(own_apt install --simulate linux-image-amd64 | awk '/^Inst linux-image-[0-9]/ { print $2 }')
unpack "$boot" "$kernel" shim-signed grub-efi-amd64-signed
fetch_with_dependencies usr-is-merged busybox-static tpm2-tools libtss2-tcti-device0 qemu-guest-agent e2fsprogs udev
unpack "$root"
rm -r "$root"/usr/share/{doc,man,locale}
mkdir -p "$esp" "$initrd"/{bin,dev,root,modules} "$root"/{dev,proc,sys,run,mnt,tmp}

# Copies a module after its dependencies.
add_module() {
    local file needed
    [ ! -e "$initrd/modules/$1" ] || return 0
    file=$(find "$boot/lib/modules" -name "$1.ko")
    for needed in $(grep -zao '^depends=.*' "$file" | tr ',\0' '  ' | cut -d= -f2); do add_module "$needed"; done
    cp "$file" "$initrd/modules/$1"
    echo "$1" >> "$initrd/modules/order"
}
for module in crc32c_generic crct10dif_generic crc64_rocksoft_generic virtio_{pci,blk,scsi,net,console,mem,balloon} \
    sd_mod sr_mod ahci vmw_pvscsi mptsas e1000 e1000e vmxnet3 ext4 isofs efivarfs button evdev; do
    add_module "$module"
done

script() {
    { echo '#!/bin/busybox sh'; cat; } > "$1"
    chmod +x "$1"
}
cp "$root/bin/busybox" "$initrd/bin"
script "$initrd/init" <<'SCRIPT'
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
for module in $(cat /modules/order); do insmod "/modules/$module"; done
until mount -t ext4 "$(findfs LABEL=root)" /root; do sleep 1; done
mount --move /dev /root/dev
exec switch_root /root /bin/init
SCRIPT

for applet in $("$root/bin/busybox" --list | grep -vx busybox); do ln -sf busybox "$root/bin/$applet"; done
printf '%s\n' ::sysinit:/etc/rc 'ttyS0::respawn:-/bin/sh' '::shutdown:/etc/shutdown' > "$root/etc/inittab"
echo 'export PS1= TPM2TOOLS_TCTI=device:/dev/tpmrm0; stty -echo; echo GUEST ready' > "$root/etc/profile"
script "$root/etc/rc" <<'SCRIPT'
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t tmpfs run /run
mount -t efivarfs efivarfs /sys/firmware/efi/efivars
qemu-ga --daemonize --statedir /run --pidfile /run/agent --path /dev/vport*p1
for event in /sys/class/input/event*; do
    grep -q 'Power Button' "$event/device/name" && head -c 24 "/dev/input/${event##*/}" > /dev/null && poweroff &
done
SCRIPT
script "$root/etc/shutdown" <<'SCRIPT'
echo clean >> /shutdowns
sync
SCRIPT
script "$root/etc/dhcp" <<'SCRIPT'
[ "$1" = bound ] || exit 0
ip address add "$ip/$mask" dev "$interface"
ip route add default via "$router"
SCRIPT

cp "$boot/usr/lib/shim/shimx64.efi.signed" "$esp/shimx64.efi"
cp "$boot/usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed" "$esp/grubx64.efi"
cp "$boot"/boot/vmlinuz-* "$esp/linux"
bsdtar --format newc --zstd -cf "$esp/initrd" -C "$initrd" .
cat > "$esp/grub.cfg" <<MENU
linux /EFI/debian/linux console=ttyS0 loglevel=3 mitigations=off norandmaps cryptomgr.notests no_timer_check \
    memhp_default_state=online_movable
initrd /EFI/debian/initrd
boot
MENU

truncate -s 200M debian.raw
printf 'label: gpt\nstart=1MiB, size=32MiB, type=uefi\nsize=160MiB\n' | sfdisk --quiet debian.raw
mformat -i debian.raw@@1M -T 65536 -h 64 -s 32
mcopy -i debian.raw@@1M -s "$work/esp/EFI" ::
mkfs.ext4 -q -F -b 4096 -L root -E offset=$((33 << 20)) -d "$root" debian.raw 160M
