# Runs Linux on q35 with KVM and the Hyper-V enlightenments of a Windows guest. OVMF does not run in the lab.
trap 'code=$?; [ $code = 0 ] || { poolctl console log guest | tail -n 40; tail -n 25 "$dir"/h?.log; }; exit $code' EXIT
wait_output() {
    for _ in $(seq 100); do
        poolctl console log guest | grep "$1" && return
        sleep 3
    done
    return 1
}
# Runs a command in the guest's shell, and fails if it does.
step=0
in_guest() {
    step=$((step + 1))
    echo "$1; echo step $step: \$?" | poolctl console serial guest > /dev/null
    wait_output "step $step: " | grep ": 0"
}
is_intact() {
    in_guest 'md5sum -c /tmp/sum && echo 3 > /proc/sys/vm/drop_caches && cmp /tmp/data /dev/vda && sleep 1'
}

for host in h1 h2; do
    until poolctl host show $host | grep libtpms; do sleep 1; done
done
# Linux uses the enlightenments only if it does not see KVM's own signature.
ln /usr/bin/qemu-system-x86_64 /usr/bin/qemu
printf '#!/bin/sh\nexec /usr/bin/qemu -global x86_64-cpu.kvm=off "$@"\n' > /usr/bin/wrapper
chmod 755 /usr/bin/wrapper
mv /usr/bin/wrapper /usr/bin/qemu-system-x86_64
poolctl image import kernel /lab/guest/vmlinuz
poolctl image import initrd /lab/guest/initrd
poolctl vm create guest --os windows --firmware bios --disk-model virtio --disk-size 4MiB --vcpus 2 --memory 256MiB \
    --kernel kernel --initrd initrd --cmdline "console=ttyS0 quiet"
poolctl vm start guest --host h1
wait_output "GUEST ready"
in_guest 'grep hyperv /sys/devices/system/clocksource/*/current_clocksource && test -c /dev/tpm0'
identity="grep -m3 -E '^(cpu family|model)' /proc/cpuinfo | md5sum"
in_guest "$identity | grep $(eval "$identity" | cut -c-32)"
in_guest 'head -c 4194304 /dev/urandom | tee /tmp/data > /dev/vda && sync && md5sum /tmp/data > /tmp/sum'
for host in h2 h1; do
    poolctl vm migrate guest --to $host --policy must-finish
    is_intact
done
poolctl vm suspend guest
poolctl vm resume guest --to h2
is_intact
in_guest 'grep Hyper /proc/interrupts; grep -x 0 /proc/sys/kernel/tainted'
poolctl console log guest
