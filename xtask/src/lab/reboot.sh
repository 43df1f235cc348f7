#!/bin/busybox sh
# Tests a pool host under systemd, with one guest: the guest keeps running while the daemon restarts, and is shut down
# cleanly when the machine reboots. The machine is a set of namespaces on a Debian root file system, and a reboot ends
# them.
#
# To run outside the lab, set ROOT to a root file system with systemd and dbus, PROGRAMS to the directory of the pool's
# programs, and GUEST to a disk image or the probe guest.
set -e
ROOT=${ROOT:-/tmp/machine}
PROGRAMS=${PROGRAMS:-/lab/target/debug}
GUEST=${GUEST:-/dev/lab/small}
if [ ! -d "$ROOT/etc" ]; then
    mkdir -p "$ROOT"
    # Mount the partition's own device, because busybox cannot mount at an offset within a disk.
    mount -t ext4 "$(readlink -f /dev/lab/debian)1" "$ROOT"
fi
for program in poold poold-vm poold-backup poolctl; do
    cp "$PROGRAMS/$program" "$ROOT/usr/bin/$program"
done
# The root file system is too small for a host's data directory.
mkdir -p /tmp/data "$ROOT/var/lib/poold"
dd "if=$GUEST" "of=$ROOT/root/guest" bs=1M 2> /dev/null

# Mask the units that would change the outer machine's kernel or wait for devices.
units=$ROOT/etc/systemd/system
for unit in systemd-sysctl systemd-modules-load systemd-udevd systemd-udev-trigger systemd-remount-fs systemd-logind systemd-timesyncd; do
    ln -sf /dev/null "$units/$unit.service"
done
: > "$ROOT/etc/fstab"
cat > "$units/lab.target" << 'UNIT'
[Unit]
Requires=basic.target
After=basic.target
Wants=dbus.socket steps.service poold.service
AllowIsolate=yes
UNIT
cat > "$units/steps.service" << 'UNIT'
[Unit]
After=dbus.socket
[Service]
Type=exec
ExecStart=/bin/sh /root/steps.sh
StandardOutput=append:/root/steps.log
StandardError=append:/root/steps.log
UNIT
cat > "$ROOT/root/steps.sh" << 'STEPS'
# This script runs at each boot; the data directory shows whether it is the first or the second.
export POOLCTL_CONFIG=/var/lib/poold/admin.toml
fail() { echo "FAILED: $*"; systemctl poweroff --no-block; exit 1; }
until_true() { # WHAT COMMAND…: for ten minutes at most
    what=$1; shift; tries=0
    until "$@" > /dev/null 2>&1; do
        tries=$((tries + 1)); [ $tries -lt 600 ] || fail "$what"; sleep 1
    done
    echo "$(cut -d. -f1 /proc/uptime): $what"
}
speaks() { poolctl console log web | grep -aq "$1"; }
runs() { poolctl vm list | grep -q "web .*running"; }
process() { # that of the guest, and of no volume
    for words in $(grep -slzE '(^|/)poold-vm$' /proc/[0-9]*/cmdline); do
        if grep -qsz '/vms/vm-' "$words"; then words=${words%/cmdline}; echo "${words#/proc/}"; fi
    done
}
apart() { grep -q "machine.slice/poold-vm" "/proc/$(process)/cgroup"; }
if head -c 4 /root/guest | grep -aq ELF; then word=beat; else word="GUEST ready"; fi
if [ ! -e /var/lib/poold/poold.toml ]; then
    poold init --data /var/lib/poold --name lab --host-name h1 --listen 127.0.0.1:7443 || fail "poold init"
    poold unit > /etc/systemd/system/poold.service
    systemctl daemon-reload
    systemctl start poold || fail "the unit does not start"
    until_true "the pool answers" poolctl pool status
    if [ "$word" = beat ]; then
        poolctl image import probe /root/guest && boot="--kernel probe --cmdline wss=1M" || fail "import"
    else
        poolctl volume import disk /root/guest && boot="--disk disk" || fail "import"
    fi
    poolctl vm create web --vcpus 1 --memory 128MiB --ha none $boot || fail "vm create"
    poolctl vm start web || fail "vm start"
    until_true "the guest speaks" speaks "$word"
    until_true "its process is in a scope of its own" apart
    [ "$(cat "/proc/$(process)/oom_score_adj")" = 0 ] || fail "the kernel spares it as the daemon"
    before=$(process)
    systemctl restart poold || fail "restart"
    until_true "the pool answers after the restart" runs
    [ "$(process)" = "$before" ] || fail "the guest has another process after the restart"
    echo "the process of the guest stays $before over the restart"
    systemctl reboot --no-block
else
    until_true "the guest runs again" runs
    until_true "it speaks" speaks "$word"
    grep -rah "vm web" /var/lib/poold/log | grep -a "shut down\|power was cut"
    grep -raq "vm web is shut down" /var/lib/poold/log || [ "$word" = beat ] || fail "it was not shut down in good order"
    echo PASSED
    systemctl poweroff --no-block
fi
STEPS
cat > /tmp/boot.sh << 'BOOT'
set -e
cd "$1"
ip link set lo up
mount --bind /tmp/data var/lib/poold
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount --bind "$2" proc/sys/kernel/random/boot_id
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
for folder in run tmp dev; do mount -t tmpfs -o mode=755 tmpfs $folder; done
mkdir -p dev/pts dev/shm dev/net
for device in null zero full random urandom tty kvm net/tun; do
    touch "dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done
mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t tmpfs tmpfs dev/shm
mount --move . /
exec chroot . /usr/bin/env -i container=lab PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --unit=lab.target --show-status=no
BOOT
# Runs a program from ROOT, because busybox's unshare lacks cgroup namespaces. The loader is named by its real path,
# since its symlink points outside ROOT.
inside() { "$ROOT/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2" --library-path "$ROOT/lib/x86_64-linux-gnu" "$ROOT/usr/bin/$@"; }
for boot in 1 2; do
    echo "0000000$boot-1111-2222-3333-444444444444" > /tmp/boot_id
    # A reboot ends PID 1 with a signal, so ignore the exit status.
    inside unshare -m -u -i -n -p -f -C sh -c 'mount --bind "$1" "$1"; exec sh /tmp/boot.sh "$1" "$2"' sh "$ROOT" /tmp/boot_id || true
done
cat "$ROOT/root/steps.log"
grep -q PASSED "$ROOT/root/steps.log"
echo '{"passed":true}' > "${LAB_DETAILS:-/dev/null}"
