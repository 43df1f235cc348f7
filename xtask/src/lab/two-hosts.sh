# Starts a pool of two hosts on loopback addresses. The script of a scenario follows.
set -eu
PATH=/lab/target/debug:/usr/bin:$PATH
dir=$(mktemp -d)
trap 'code=$?; [ $code = 0 ] || tail -n 25 "$dir"/h?.log; exit $code' EXIT
is_up() { poolctl host show "$1" -o json 2>/dev/null | grep -q '"state": "up"'; }
serve() {
    poold serve --data "$dir/$1" > "$dir/$1.log" 2>&1 &
    until is_up "$1"; do sleep 1; done
}

poold init --data "$dir/h1" --name lab --host-name h1 --listen 127.0.0.1:7443
export POOLCTL_CONFIG="$dir/h1/admin.toml"
serve h1
poold join --data "$dir/h2" --host-name h2 --listen 127.0.0.2:7443 "$(poolctl host token create -o name)"
serve h2
