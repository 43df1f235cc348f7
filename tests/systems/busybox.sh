# Builds an image and a root archive from this machine's static BusyBox.
root=$work/root
install -D /bin/busybox "$root/bin/busybox"
add_busybox "$root"
ln -s ../bin/busybox "$root/sbin/init"
printf '%s\n' '::sysinit:/bin/echo the system is up' '::shutdown:/bin/echo the system goes down' > "$root/etc/inittab"
pack_image busybox "$root" --config.cmd sh
gzip -1 < "$work/layer.tar" > root.tar.gz
