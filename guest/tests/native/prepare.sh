# Runs as process 1 of new namespaces: builds the folder that the agent expects of a VM, and becomes the agent.
set -eu
mkdir -p machine
mount -t tmpfs tmpfs machine
cd machine
mkdir -p dev tools/bin tools/sbin
cp ../settings.json .
cp /bin/busybox tools/bin/
ln -s /sbin/mke2fs tools/sbin/
mknod -m 666 dev/null c 1 3
mknod -m 666 dev/zero c 1 5
mknod dev/console c 1 3

for disk in root data; do
    device=$(losetup --find --show "../$disk")
    # The open descriptor defers the detachment until the agent ends.
    exec {held}< "$device"
    losetup --detach "$device"
    cp -a "$device" "dev/$disk"
    mkdir -p "sys/block/$disk"
    echo 0 > "sys/block/$disk/ro"
    echo "$disk" > "sys/block/$disk/serial"
done

if [ -e ../udhcpd.conf ]; then
    ip link add eth0 type veth peer name server
    ip address add 10.9.0.1/32 dev server
    ip link set server up
    mkdir -p sys/class/net/eth0/device
    echo 02:02:02:02:02:02 > sys/class/net/eth0/address
    busybox udhcpd -f -a 1 ../udhcpd.conf 2> /dev/null &
fi
# No namespace has its own clock.
exec setpriv --bounding-set -sys_time --inh-caps -sys_time "$0" --prepared
