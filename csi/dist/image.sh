# Builds the OCI archive image.tar with the tag $VERSION from the directory `root`, which holds the driver, and from Debian's
# file system tools. `cargo xtask package --csi` runs it after tests/systems/apt.sh.
use_archive bookworm main
sed -i 'p; s|/debian bookworm|/debian-security bookworm-security|' "$work/sources.list"
own_apt update
fetch_with_dependencies e2fsprogs mount libinih1 liburcu8
# The programs that the driver runs need none of these packages' other dependencies, such as Python and PAM.
(cd "$work/archives" && own_apt download xfsprogs util-linux)

# Vulnerability scanners read the packages' versions here.
mkdir -p root/var/lib/dpkg/status.d root/{etc,run,tmp}
for package in "$work"/archives/*.deb; do
    dpkg-deb --field "$package" > "root/var/lib/dpkg/status.d/$(dpkg-deb --field "$package" Package)"
done
unpack root
rm -r root/usr/share/{man,locale} root/usr/lib/*/gconv
find root/usr/share/doc -type f ! -name copyright -delete
ln -s /proc/self/mounts root/etc/mtab
chmod -R u=rwX,go=rX root

created=$(date --utc --date "@$SOURCE_DATE_EPOCH" +%FT%TZ)
archive() { tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="$created" -cf "$1" -C "$2" .; }
archive "$work/layer" root
umoci init --layout image
umoci new --image "image:$VERSION"
umoci raw add-layer --image "image:$VERSION" --history.created "$created" "$work/layer"
umoci config --image "image:$VERSION" --no-history --created "$created" \
    --config.entrypoint /usr/bin/pool-csi --config.env PATH=/usr/sbin:/usr/bin:/sbin:/bin
umoci gc --layout image
archive image.tar image
