# Runs on the source host of an import, and executes the commands of poolctl. A command ends with a NUL byte, as does
# each part of its reply: output, status and errors. An empty command is a heartbeat.
work=$1
export LC_ALL=C.UTF-8 PATH=$PATH:/usr/sbin
umask 077
set -o pipefail
mkdir "$work" || exit

fail() { echo "$*" >&2; return 1; }

if [ -e /etc/pve ]; then
    platform() { echo proxmox; }
    find_vm() { [[ $1 =~ ^[0-9]+$ && -e /etc/pve/qemu-server/$1.conf ]] && vm=$1 || fail "this node has no VM with the ID $1"; }
    describe() { cat "/etc/pve/qemu-server/$vm.conf"; }
    firewall() { [ ! -e "/etc/pve/firewall/$vm.fw" ] || cat "/etc/pve/firewall/$vm.fw"; }
    current() { sed '/^\[/,$d' "/etc/pve/qemu-server/$vm.conf"; }
    state() {
        find_vm "$vm" || return
        ! current | grep -q '^lock:' || fail "the VM is locked by another operation" || return
        # `qm status` would wait for the monitor.
        grep -qsF "qemu-server/$vm.pid" "/proc/$(cat "/var/run/qemu-server/$vm.pid")/cmdline" && echo running || echo stopped
    }
    restarts() {
        ! current | grep -qE '^onboot: *(1|on|yes|true)' || echo "run \`qm set $vm --onboot 0\`"
        ! grep -qsE "^vm: *$vm *$" /etc/pve/ha/resources.cfg || echo "run \`ha-manager remove vm:$vm\`"
    }
    volume_path() {
        local path
        path=$(pvesm path "$1") || return
        [[ $path != /* || -e $path ]] ||
            perl -MPVE::Storage -e 'PVE::Storage::activate_volumes(PVE::Storage::config(), \@ARGV)' -- "$1" >&2 || return
        echo "$path"
    }
    find_folders() { shared=/var/run/qemu-server/$vm.poold-import logs=/var/tmp/poold-import-$vm; }
    share() { echo "$1"; }
    # Sends commands, and prints all messages until the given number of replies. The monitor takes one client at a time.
    monitor='$| = 1; my ($path, $replies, @commands) = @ARGV;
        my $qemu = IO::Socket::UNIX->new($path) or die "$path: $!\n";
        print $qemu q({"execute":"qmp_capabilities"}), @commands;
        while (<$qemu>) { print; exit if /^\{"(return|error)"/ && !--$replies }
        die "QEMU has closed its monitor\n"'
    qmp() { timeout 60 perl -MIO::Socket::UNIX -e "$monitor" "/var/run/qemu-server/$vm.qmp" 2 "$1"; }
    shut_down() {
        perl -MIO::Socket::UNIX -e "$monitor" "/var/run/qemu-server/$vm.qmp" 0 \
            '{"execute":"query-jobs"}' '{"execute":"system_powerdown"}' >> "$work/events" 2>&1 9>&- &
        # Windows ignores the power button while its screen is off.
        await grep -qs POWERDOWN "$work/events" || return
        if current | grep -qE '^agent: *(1|.*enabled=1)'; then timeout 20 qm guest cmd "$vm" shutdown &> /dev/null 9>&- & fi
    }
else
    virsh() { timeout 60 virsh --quiet "$@"; }
    platform() { echo libvirt; }
    find_vm() { vm=$(virsh dominfo --domain "$1" | sed -n 's/^UUID: *//p') && [ "$vm" ]; }
    describe() { virsh dumpxml "$vm"; }
    firewall() { :; }
    state() { virsh domstate --reason "$vm" | sed -E '/saved|migrat/b; s/ \(.*//; s/shut off/stopped/; s/in shutdown/running/'; }
    restarts() {
        local facts
        facts=$(virsh dominfo "$vm") || return
        ! grep -q '^Autostart: *enable' <<< "$facts" || echo "run \`virsh autostart --disable $vm\`"
        ! grep -q '^Persistent: *no' <<< "$facts" || echo "make it persistent with \`virsh define\`"
        ! grep -q '^Managed save: *yes' <<< "$facts" || echo "start it from its saved memory"
    }
    volume_path() {
        [[ $1 != *://* ]] || fail "the network disk $1 can be read only while the VM runs, or through --disk" || return
        virsh vol-path --pool "${1%%:*}" --vol "${1#*:}"
    }
    # QEMU may use only its private directory, which libvirt deletes when the guest stops. The logs are linked into it.
    find_folders() {
        private=$(qmp '{"execute":"query-chardev"}' | sed -n 's|.*"unix:\(/[^"]*\)/monitor.sock.*|\1|p')
        [ -d "$private" ] || fail "the directory of QEMU was not found; log in as root" || return
        shared=$private/poold-import logs=${private%/*}/poold-import-$vm
    }
    share() {
        chcon --reference="$private" "$1" 2> /dev/null
        chown --reference="$private" "$1" && ln -T "$1" "$shared.${1##*/}" && echo "$shared.${1##*/}"
    }
    qmp() { virsh qemu-monitor-command "$vm" "$1"; }
    # Provokes an event, because virsh does not report that it has subscribed.
    is_watched() {
        call job-pause '"id":"poold-log0"'
        call job-resume '"id":"poold-log0"'
        grep -q JOB_STATUS_CHANGE "$work/events"
    }
    shut_down() {
        stdbuf -oL virsh qemu-monitor-event "$vm" --loop >> "$work/events" 2>&1 9>&- &
        await is_watched && qmp '{"execute":"query-jobs"}' >> "$work/events" && virsh shutdown "$vm"
    }
fi

await() {
    local end=$((SECONDS + 30))
    until "$@"; do
        [ $SECONDS -lt $end ] || fail "timed out waiting for: $*" || return
        sleep 0.02
    done
}
call() { qmp "{\"execute\":\"$1\",\"arguments\":{$2}}"; }
events() { cat "$work/events"; }

# Removes everything but the dirty bitmaps, including the remains of a session that was killed.
own() { call "$1" | grep -oE '"poold-log[0-9]+"' | sort -u; }
has_no_log() {
    local id
    for id in $(own query-jobs); do call job-cancel "\"id\":$id"; call job-dismiss "\"id\":$id"; done
    for id in $(own query-named-block-nodes); do call blockdev-del "\"node-name\":$id"; done
    [ -z "$(own query-named-block-nodes)" ]
}
release() {
    [ ! -S "$shared.nbd" ] || call nbd-server-stop
    await has_no_log && rm -rf "$logs" "$shared".*
}
attach() {
    local lock=/run/lock/poold-import-$vm
    exec 9>> "$lock" && flock -w 90 9 || fail "another import of this VM holds $lock" || return
    find_folders && release > /dev/null && mkdir "$logs" && echo "$shared.nbd"
}

forward() { ln -sfT "$1" "$work/nbd"; }
# Subclusters of 512 bytes record exactly which sectors were written.
create_log() { qemu-img create -q -f qcow2 -o cluster_size=16k,extended_l2=on "$logs/$1" "$2" && share "$logs/$1"; }
has_started() { [ -s "$2" ] || ! kill -0 "$1" 2> /dev/null; }
serve() {
    # A server that outlived a killed session would lock its disk. util-linux has this option since 2.33.
    local socket=$work/$((++count)) guard='setpriv --pdeathsig TERM'
    $guard true 2> /dev/null || guard=
    $guard qemu-nbd --read-only --socket "$socket" --pid-file "$socket.pid" "$@" &> "$socket.log" 9>&- &
    await has_started $! "$socket.pid" && [ -s "$socket.pid" ] && forward "$socket" || fail "$(< "$socket.log")"
}
serve_log() { serve --format qcow2 --allocation-depth --bitmap closed "$logs/$1"; }
serve_disk() {
    local path=$1
    [[ $path = /* ]] || path=$(volume_path "$1") || return
    serve --format "$2" -- "$path"
}

finish() {
    kill $(jobs -rp)
    [ -z "$logs" ] || release
    rm -rf "$work"
}
unset logs
trap 'finish &> /dev/null' EXIT
trap '' HUP PIPE
while IFS= read -r -d '' -t 60 line; do
    [ "$line" ] || continue
    eval "$line" < /dev/null 2> "$work/errors"
    printf '\0%s\0%s\0' $? "$(< "$work/errors")" || break
done
