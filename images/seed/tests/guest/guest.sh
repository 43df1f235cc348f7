# Runs the cloud-init of a Debian root file system as in a guest boot, once for each directory from $4 on. $1: the root
# file system; $2: a temporary mount point for the guest; $3: its SMBIOS serial. Each directory has the seed in `files`,
# plus `cmdline`, `macs` and a script `before` that runs in the guest first. Must run in its own namespaces, so that
# nothing outlives it. Prints the guest's resulting state in sections that start with `== NAME`.
set -eu
mount -t tmpfs guest "$2"
cd "$2"
mkdir upper work guest
mount -t overlay guest -o "lowerdir=$1,upperdir=upper,workdir=work" guest
cd guest
serial=$3
shift 3
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
# In a sticky directory, the default of tmpfs, the kernel refuses `>` on a device node of another owner.
mount -t tmpfs -o mode=755 dev dev
for device in null zero full random urandom tty; do
    cp -a "/dev/$device" dev/
done
guest() {
    env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root DEBUG_PROC_CMDLINE="$cmdline" "$@"
}
stage() {
    guest chroot . cloud-init "$@" > run/log 2>&1 || { cat run/log >&2; exit 1; }
}
# Waits up to a minute until a command succeeds.
wait_for() {
    timeout 60 sh -c "until $1; do sleep 0.05; done"
}

ip link set lo up
# Stub out udevadm: the devices already exist.
ln -sf true usr/bin/udevadm
# cloud-init reads no SMBIOS tables in a container.
echo "read_dmi_data = {'system-serial-number': '$serial'}.get" >> usr/lib/python3/dist-packages/cloudinit/dmi.py
# Disable the slow modules that are unrelated to the seed.
cat > etc/cloud/cloud.cfg.d/90_test.cfg <<'CONFIG'
ssh_genkeytypes: [ed25519]
cloud_config_modules: [set-passwords]
cloud_final_modules: [scripts-vendor, scripts-user]
CONFIG

for boot in "$@"; do
    echo "== boot"
    cmdline=$(cat "$boot/cmdline")
    mount -t tmpfs run run
    # Create the NICs, with interface names that the seed does not mention.
    ip link del group 7 2> run/log || true
    slot=3
    for mac in $(cat "$boot/macs"); do
        ip link add "ens$slot" address "$mac" group 7 type veth peer name "peer$slot"
        slot=$((slot + 1))
    done
    guest chroot . sh -ec "$(cat "$boot/before")"

    # The SMBIOS serial alone must make ds-identify select the data source.
    echo "== sources"
    rm -rf var/lib/cloud/seed
    mkdir run/dmi
    echo "$serial" > run/dmi/product_serial
    guest PATH_SYS_CLASS_DMI_ID=/run/dmi chroot . /usr/lib/cloud-init/ds-identify --force
    cat run/cloud-init/cloud.cfg

    mkdir -p var/lib/cloud/seed/nocloud
    cp "$boot"/files/* var/lib/cloud/seed/nocloud
    # cloud-init reads a seed disk at every boot, but would use its cache for a seed directory.
    rm -f var/lib/cloud/instances/*/obj.pkl
    stage init --local
    # The network comes up between these stages, so from here on the guest can fetch its own /srv over HTTP.
    if [ -n "$(ls srv)" ]; then
        guest chroot . python3 -m http.server --bind 127.0.0.1 --directory /srv 8000 > run/server 2>&1 &
        wait_for "grep -q ':1F40 00000000:0000 0A' proc/net/tcp"
    fi
    stage init
    echo "== keys before sshd"
    cat home/*/.ssh/authorized_keys 2> run/log || true
    stage modules --mode=config
    stage modules --mode=final

    if [ "$boot" = "$1" ]; then
        echo "== schema"
        guest chroot . cloud-init schema --config-file /var/lib/cloud/instance/vendor-cloud-config.txt 2>&1
    fi
    echo "== hostname"
    hostname
    echo "== instance"
    cat var/lib/cloud/data/instance-id
    echo "== shadow"
    cat etc/shadow
    # If requested, verify a user's password and its expiry with the helper program of pam_unix.
    if [ -e root/login ]; then
        echo "== login"
        read -r user password < root/login
        for attempt in "$password" wrong; do
            printf '%s\0' "$attempt" | guest chroot . unix_chkpwd "$user" nonull && echo accepted || echo refused
        done
        guest chroot . unix_chkpwd "$user" chkexpiry < /dev/null > run/log || echo expired
    fi
    echo "== sudoers"
    cat etc/sudoers.d/*cloud-init*
    for home in root home/*; do
        echo "== keys of ${home##*/}"
        cat "$home/.ssh/authorized_keys" 2> run/log || true
    done
    echo "== network"
    guest chroot . netplan generate 2> run/log
    cat run/systemd/network/*.network
    echo "== fallback"
    cat etc/systemd/network/*.network 2> run/log || true
    echo "== ran"
    cat root/ran 2> run/log || true
    echo "== result"
    cat run/cloud-init/result.json
done

# If requested, print the file that systemd-networkd applies to a hot-plugged NIC. A veth device stands in for virtio.
if [ -e root/hot-plug ]; then
    echo "== hot-plugged"
    sed -i s/virtio_net/veth/ etc/systemd/network/*.network
    guest chroot . /lib/systemd/systemd-networkd > run/log 2>&1 &
    ip link add ens9 index 99 type veth
    wait_for "grep -s ^NETWORK_FILE= run/systemd/netif/links/99" || cat run/log
fi
