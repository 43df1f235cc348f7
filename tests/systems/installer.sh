# Builds installer.iso from Debian's unchanged netboot files, and mirror/ with what a minimal installation needs.
#
# Debian's components set up the network and install the base system and the kernel. Package caches may lack partman and
# grub-installer, so two components of our own partition the disk and install GRUB.
use_archive bookworm main
unpack "$work/netboot" debian-installer-12-netboot-amd64
mkdir -p "$work/cd/boot/grub" mirror/pool
cp "$work"/netboot/usr/lib/debian-installer/images/12/amd64/text/debian-installer/amd64/{linux,initrd.gz} "$work/cd"
cat > "$work/cd/boot/grub/grub.cfg" <<MENU
linux /linux auto=true priority=critical url=http://10.99.0.254/preseed.cfg DEBIAN_FRONTEND=text TERM=dumb \
    --- console=ttyS0,115200 mitigations=off norandmaps no_timer_check quiet
initrd /initrd.gz
boot
MENU
grub-mkrescue --directory=/usr/lib/grub/i386-pc --fonts= --locales= --themes= -o installer.iso "$work/cd"

# Decompression is slow on an emulated CPU, so the mirror's packages are not compressed.
fetch_with_dependencies '?priority(required)' usr-is-merged systemd-sysv busybox zstd libtext-iconv-perl \
    linux-image-cloud-amd64 grub-pc
for package in "$work"/archives/*.deb; do
    name=${package##*/}
    echo 2.0 > "$work/debian-binary"
    dpkg-deb --ctrl-tarfile "$package" | gzip > "$work/control.tar.gz"
    dpkg-deb --fsys-tarfile "$package" > "$work/data.tar"
    ar qcS "mirror/pool/${name%%_*}.deb" "$work"/{debian-binary,control.tar.gz,data.tar}
done

# component NAME MENU_POSITION FIELD: packs $work/NAME as a step of the installer, with the script on standard input.
component() {
    mkdir -p "$work/$1/DEBIAN"
    printf '%s\n' "Package: $1" 'Version: 1' 'Architecture: all' 'Maintainer: poold' 'Priority: standard' \
        "Description: $1" "Installer-Menu-Item: $2" "$3" > "$work/$1/DEBIAN/control"
    { echo '#!/bin/sh -e'; cat; } > "$work/$1/DEBIAN/postinst"
    chmod 755 "$work/$1/DEBIAN"{,/postinst}
    dpkg-deb -Zgzip -z1 --build "$work/$1" "mirror/pool/$1.udeb"
}
rm "$work"/archives/*.deb
unpack "$work/prepare-disk" debootstrap
fetch_with_dependencies fdisk e2fsprogs
unpack "$work/prepare-disk/tools"
rm -r "$work"/prepare-disk/tools/usr/{share,lib/*/gconv}
component prepare-disk 4000 'Provides: mounted-partitions, created-fstab, debootstrap-udeb, di-utils-mapdevfs' <<'SCRIPT'
exec >&2
depmod
modprobe -a virtio_blk ext4
mkdir /tools/dev /target
mount -o bind /dev /tools/dev
echo ',,L,*' | chroot /tools sfdisk /dev/vda
udevadm settle
chroot /tools mkfs.ext4 -q /dev/vda1
mount -t ext4 /dev/vda1 /target
mkdir /target/etc
echo '/dev/vda1 / ext4 defaults 0 1' > /target/etc/fstab
SCRIPT
component make-bootable 7000 'Depends: installed-base' <<'SCRIPT'
. /usr/share/debconf/confmodule
apt-install grub-pc
echo 'GRUB_TIMEOUT=0 GRUB_CMDLINE_LINUX="console=ttyS0 mitigations=off norandmaps no_timer_check"' >> /target/etc/default/grub
in-target sh -ec 'grub-install /dev/vda; update-grub; echo root:installed | chpasswd'
sync
echo 'The installation is complete' > /dev/ttyS0
reboot
sleep 600
SCRIPT

use_archive bookworm main/debian-installer
kernel=$(bsdtar -xOf "$work/cd/initrd.gz" var/lib/dpkg/status | sed -n 's/^Package: kernel-image-//p')
(cd mirror/pool && own_apt download {ext4,scsi}-modules-"$kernel" base-installer bootstrap-base)

cd mirror
mkdir -p dists/bookworm/main/{,debian-installer/}binary-amd64
dpkg-scanpackages pool > dists/bookworm/main/binary-amd64/Packages
# The installer loads the components of standard priority.
dpkg-scanpackages --type udeb pool | sed 's/^Priority: .*/Priority: standard/' \
    > dists/bookworm/main/debian-installer/binary-amd64/Packages
cd dists/bookworm
{
    printf '%s\n' 'Suite: oldstable' 'Codename: bookworm' "Date: $(date -Ru -d yesterday)" 'Architectures: amd64' \
        'Components: main' 'SHA256:'
    for index in main/{,debian-installer/}binary-amd64/Packages; do
        echo " $(sha256sum "$index" | cut -d' ' -f1) $(stat -c %s "$index") $index"
    done
} > Release
echo 'Architecture: amd64' > main/binary-amd64/Release
ln -s bookworm ../oldstable
