# Builds an image with Debian's dnsmasq, keepalived, Redis, memcached and psql.
root=$work/root
use_archive bookworm main
fetch_with_dependencies busybox-static dnsmasq-base keepalived redis-tools libevent-2.1-7 libpq5 libreadline8
unpack "$root" memcached postgresql-client-15
rm -rf "$root"/usr/share/{doc,locale,man,perl} "$root"/usr/lib/*/{gconv,perl} "$root/etc/keepalived"
add_busybox "$root"
mkdir -p "$root"/var/{run,lib/misc}
ln -s redis-check-rdb "$root/usr/bin/redis-server"
ln -s ../lib/postgresql/15/bin/psql "$root/usr/bin/psql"
pack_image services "$root" --config.cmd sh
