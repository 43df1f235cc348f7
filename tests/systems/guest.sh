# Builds Debian's share of the package poold-guest: vmlinux, tools, and their notices. The lab also uses kernel/, the
# unpacked kernel package. The same Debian packages give the same bytes.
root=$work/root tools=$work/tools
use_archive bookworm main bookworm-security
(cd "$work/archives" &&
    own_apt download "$(cloud_kernel)" busybox-static e2fsprogs libext2fs2 libcom-err2 libblkid1 libuuid1 libc6)
# `sources` lists the source packages in the syntax of Debian's field Built-Using.
for package in "$work"/archives/*.deb; do
    dpkg-deb --show --showformat '${source:Package} (= ${source:Version}), ${Built-Using}\n' "$package"
done | sed 's/, /\n/g' | grep . | LC_ALL=C sort -u > sources
unpack "$root"
(cd "$root/usr/share/doc" && LC_ALL=C && tail -n +1 -- */copyright) > notices

# The boot protocol's header locates the compressed kernel, whose last four bytes are its size.
image=$(echo "$root"/boot/vmlinuz-*)
header() { od -An -j "$1" -N "$2" -t "u$2" "$image"; }
dd if="$image" iflag=skip_bytes,count_bytes bs=1M status=none \
    skip=$((($(header 0x1f1 1) + 1) * 512 + $(header 0x248 4))) count=$(($(header 0x24c 4) - 4)) | lz4 -dc > vmlinux

depmod --basedir "$root" "${image##*/vmlinuz-}"
mkdir -p kernel/lib "$tools"/{bin,lib,lib64}
cp -al "$root/boot" kernel
cp -al "$root/lib/modules" kernel/lib
cp -al "$root/lib/modules" "$tools/lib"
cp "$root/bin/busybox" "$tools/bin"
add_busybox "$tools"
rm "$tools/bin/mke2fs"
ln -s ../bin/busybox "$tools/sbin/modprobe"
cp "$root/sbin/mke2fs" "$tools/sbin"
cp "$root/etc/mke2fs.conf" "$tools/etc"
cp "$root"/lib/x86_64-linux-gnu/lib{c,com_err,e2p,ext2fs}.so.? "$root"/usr/lib/x86_64-linux-gnu/lib{blkid,uuid}.so.? "$tools/lib"
cp "$root/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2" "$tools/lib64"
# A guest keeps several blocks in memory, so they are small.
env -u SOURCE_DATE_EPOCH mksquashfs "$tools" tools -quiet -no-progress -comp lz4 -b 32K -all-root -no-xattrs -mkfs-time 0 -all-time 0
