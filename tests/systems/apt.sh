# Prelude of every recipe in this directory. A recipe runs in an empty directory and leaves its results there.
# apt gets its own sources and state, so the machine's packages play no part.
set -euo pipefail
umask 022
PATH=$PATH:/usr/sbin:/sbin
work=$PWD/work
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{lists,archives}/partial
touch "$work/status"

own_apt() {
    apt-get -qq -y -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts=- \
        -o Dir::State::Lists="$work/lists" -o Dir::State::status="$work/status" -o Dir::Cache="$work" \
        -o Acquire::Languages=none -o APT::Sandbox::User=root -o APT::Install-Recommends=false "$@"
}

# use_archive SUITE COMPONENT [SECURITY_SUITE]
use_archive() {
    local source="deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian"
    echo "$source $1 $2" > "$work/sources.list"
    [ $# = 2 ] || echo "$source-security $3 $2" >> "$work/sources.list"
    own_apt update
}

# Prints the name of the package with the newest cloud kernel.
cloud_kernel() {
    own_apt install --simulate linux-image-cloud-amd64 | awk '/^Inst linux-image-[0-9]/ { print $2 }'
}

# Downloads packages with their dependencies into $work/archives.
fetch_with_dependencies() {
    own_apt install --download-only "$@" > /dev/null
}

# unpack DIRECTORY [PACKAGE...]: unpacks these packages, and those that were fetched before.
unpack() {
    [ $# = 1 ] || (cd "$work/archives" && own_apt download "${@:2}")
    for package in "$work"/archives/*.deb; do
        dpkg-deb -x "$package" "$1"
        rm "$package"
    done
}

# add_busybox DIRECTORY: links the applets of DIRECTORY/bin/busybox, and adds the users root and nobody.
add_busybox() {
    for applet in $("$1/bin/busybox" --list); do [ -e "$1/bin/$applet" ] || ln -s busybox "$1/bin/$applet"; done
    mkdir -p "$1"/{dev,etc,proc,root,run,sbin,sys,tmp}
    chmod 1777 "$1/tmp"
    printf '%s\n' root:x:0:0::/root:/bin/sh nobody:x:65534:65534::/:/bin/false > "$1/etc/passwd"
    printf '%s\n' root:x:0: nogroup:x:65534: > "$1/etc/group"
}

# pack_image NAME DIRECTORY [OPTION OF umoci config...]: writes NAME:test as the OCI layout oci and as image.tar.
pack_image() {
    umoci init --layout oci
    umoci new --image oci:test
    tar -C "$2" --numeric-owner -cf "$work/layer.tar" .
    umoci raw add-layer --image oci:test "$work/layer.tar"
    umoci config --image oci:test --config.env PATH=/usr/sbin:/usr/bin:/sbin:/bin "${@:3}"
    skopeo --insecure-policy copy --quiet oci:oci:test "docker-archive:image.tar:$1:test"
}
