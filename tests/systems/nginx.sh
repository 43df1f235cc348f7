# Builds a small image of Debian's nginx, which serves /srv. Like Docker's, it logs through links to /dev/stdout and /dev/stderr.
root=$work/root
use_archive bookworm main
unpack "$root" nginx busybox-static libc6 libcrypt1 libpcre2-8-0 libssl3 zlib1g
rm -r "$root"/usr/share "$root"/usr/lib/*/gconv
add_busybox "$root"
mkdir -p "$root"/{etc/nginx,srv,var/lib/nginx,var/log/nginx}
ln -s /dev/stdout "$root/var/log/nginx/access.log"
ln -s /dev/stderr "$root/var/log/nginx/error.log"
echo 'Welcome to nginx!' > "$root/srv/index.html"
echo 'daemon off; events {} http { server { listen 80; root /srv; } }' > "$root/etc/nginx/nginx.conf"
pack_image nginx "$root" --config.cmd nginx --config.stopsignal SIGQUIT
