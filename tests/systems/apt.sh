# Prelude of every recipe in this directory. A recipe runs in an empty directory and leaves its results there.
# apt gets its own sources and state, so the machine's packages play no part.
set -euo pipefail
work=$PWD/work
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{lists,archives}/partial
touch "$work/status"

own_apt() {
    apt-get -qq -y -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts=- \
        -o Dir::State::Lists="$work/lists" -o Dir::State::status="$work/status" -o Dir::Cache="$work" \
        -o Acquire::Languages=none -o APT::Sandbox::User=root -o APT::Install-Recommends=false "$@"
}

# use_archive SUITE COMPONENT
use_archive() {
    local keys=/usr/share/keyrings/debian-archive-keyring.gpg
    echo "deb [signed-by=$keys] http://deb.debian.org/debian $*" > "$work/sources.list"
    own_apt update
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
