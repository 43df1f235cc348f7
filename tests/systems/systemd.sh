# Builds Debian with systemd and nginx, as an image that runs nginx and as the disk of an ordinary VM. The root archive
# also has Podman.
root=$work/root
mmdebstrap --quiet --mode=root --variant=essential --include systemd-sysv,udev,dbus,nginx \
    --dpkgopt=path-exclude=/usr/share/{doc,locale,man}/* bookworm "$root" 3>&- 4>&- 5>&- 6>&- 7>&- 8>&- 9>&-
# The lab is too slow for the default timeouts.
printf 'Default%sSec=600\n' TimeoutStart DeviceTimeout >> "$root/etc/systemd/system.conf"
rm -f "$root"/etc/{hostname,resolv.conf}
pack_image systemd "$root" --config.cmd nginx --config.cmd=-g --config.cmd 'daemon off;' --config.stopsignal SIGQUIT
mke2fs -q -t ext4 -b 4096 -d "$root" disk 256M

cp "$root/var/lib/dpkg/status" "$work/status"
use_archive bookworm main bookworm-security
fetch_with_dependencies podman crun netavark iptables
mv "$work"/archives/*.deb "$root/tmp"
DEBIAN_FRONTEND=noninteractive chroot "$root" sh -c 'dpkg --force-unsafe-io --install /tmp/*.deb && rm /tmp/*.deb'
rm -r "$root/etc/systemd/system/default.target.wants"
tar -C "$root" --numeric-owner --xattrs -c . | gzip -1 > root.tar.gz
