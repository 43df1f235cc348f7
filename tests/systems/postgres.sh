# Builds an image of Debian's PostgreSQL that trusts every client. Its volume starts with an empty database, because
# initdb takes minutes in the lab.
root=$work/root programs=/usr/lib/postgresql/15/bin data=/var/lib/postgresql/data
use_archive bookworm main
fetch_with_dependencies busybox-static libpq5 libxml2 libsystemd0 libuuid1
unpack "$root" postgresql-15 libpam0g libaudit1 libcap-ng0 tzdata
rm -r "$root"/usr/share/{doc,locale,man} "$root"/usr/lib/*/gconv "$root"/usr/lib/postgresql/15/lib/bitcode
add_busybox "$root"
echo postgres:x:999:999::/var/lib/postgresql:/bin/sh >> "$root/etc/passwd"
install -d -o 999 -g 999 -m 700 "$root$data"
install -m 666 /dev/null "$root/dev/null"
LC_ALL=C chroot --userspec 999:999 "$root" $programs/initdb --auth trust --no-sync --wal-segsize 1 $data
rm "$root/dev/null"
echo 'host all all all trust' >> "$root$data/pg_hba.conf"
cat >> "$root$data/postgresql.conf" <<'SETTINGS'
listen_addresses = '*'
unix_socket_directories = '/tmp'
dynamic_shared_memory_type = posix
recovery_init_sync_method = syncfs
jit = off
SETTINGS
pack_image postgres "$root" --config.cmd $programs/postgres --config.env PGDATA=$data --config.user postgres \
    --config.volume $data --config.stopsignal SIGINT
