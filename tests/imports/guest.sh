# The workload of the imported guest. Like most servers, it configures its NIC by the name that it had at the first boot.
# It starts beside the shell on the console, so its messages would end up in the output of commands.
exec > /dev/null 2>&1
/lib/systemd/systemd-udevd --daemon
udevadm trigger --subsystem-match=net --action=add
while ls /sys/class/net | grep -q ^eth; do sleep 0.1; done
[ -s /nic ] || { ls /sys/class/net | grep ^en > /nic; sync; }
ip link set "$(cat /nic)" up && udhcpc -q -i "$(cat /nic)" -s /etc/dhcp

# Only the source, which has no serial number, writes to the data disk. The test steers that through the first sector.
[ -z "$(cat /sys/class/dmi/id/product_serial)" ] || exit
grep -q vda /etc/shutdown ||
    echo 'grep -q . /sys/class/dmi/id/product_serial || dd if=/dev/urandom of=/dev/vda bs=512 count=3 seek=4099 oflag=direct
        grep -q . /sys/class/dmi/id/product_serial || blkdiscard -o $((40 << 20)) -l $((1 << 20)) /dev/vda' >> /etc/shutdown
while :; do
    order=$(dd if=/dev/vda count=1 iflag=direct 2> /dev/null | head -n 1)
    case $order in
    rest*) sleep 0.1 ;;
    *) for from in urandom urandom zero; do
        dd if=/dev/$from of=/dev/vda bs=$((512 + RANDOM % 4 * 512)) count=9 seek=$((256 + RANDOM % 30000)) oflag=direct 2> /dev/null
    done ;;
    esac
    [ "$order" = "$obeyed" ] || echo "OBEYED $order" > /dev/ttyS0
    obeyed=$order
done
