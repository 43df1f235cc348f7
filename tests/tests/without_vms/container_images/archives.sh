# Builds an OCI layout with the tags `one`, `two` (a further layer), `arm` and `bad`, and a root archive.
long=$(printf %0180d 0)
mkdir -p 1/sbin 1/run 1/var 1/tmp 1/gone/sub 1/opaque/sub "1/$long" 2/opaque 2/var/run
cp /bin/sh 1/sbin/init
for file in sbin/ping sbin/su gone/sub/file opaque/sub/old "$long/$long" 'ä b'; do echo "$file" > "1/$file"; done
ln 1/sbin/su 1/sbin/sudo
ln -s /run 1/var/run
ln -s "$long/$long" 1/link
mkfifo 1/run/fifo
truncate -s 3M 1/var/holes
echo end >> 1/var/holes
chown -h 1000660000:999 1/var/holes 1/link 1/run
chmod 4750 1/sbin/su
chmod 1777 1/tmp
chmod 0 1/var/holes
# These capabilities are stored with a newline.
setcap cap_dac_override,cap_fowner,cap_net_raw+ep 1/sbin/ping
touch 2/.wh.gone 2/opaque/.wh..wh..opq 2/opaque/new 2/var/run/pid
tar -cf 1.tar --xattrs --mtime=@1000000000 -C 1 .
tar -cf 2.tar --mtime=@1100000000 -C 2 .wh.gone opaque var/run/pid
tar -cPf bad.tar --transform 's,^,../,' -C 2 opaque/new
zstd -q 1.tar -o root.tar.zst

umoci init --layout oci
umoci new --image oci:one
umoci raw add-layer --image oci:one 1.tar
umoci config --image oci:one --config.cmd /sbin/init --config.env A=b --config.volume /data --config.stopsignal SIGQUIT
umoci raw add-layer --image oci:one --tag two 2.tar
umoci raw add-layer --image oci:one --tag bad bad.tar
umoci config --image oci:one --tag arm --architecture arm64
