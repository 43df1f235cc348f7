#!/bin/busybox sh
# Runs the named test programs that need KVM, or all of them, in sequence. Continues after a failure, and fails at the
# end if any program failed. The tests of q35 VMs are skipped: they use an emulated CPU, and need QEMU.
failed=
cd /lab/target/debug/build/tests/lab/out
for program in ${@:-*}; do
    echo "LAB tests of $program"
    began=$(cut -d. -f1 /proc/uptime)
    /lab/bin/test-runner "./$program" --test-threads 1 --skip q35 --skip availability:: --skip private:: --skip qemu_is_tried --skip vm::screen || failed="$failed $program"
    ended=$(cut -d. -f1 /proc/uptime)
    entries="$entries${entries:+,}\"$program\":$((ended - began))"
done
echo "{\"seconds\":{$entries},\"failed\":\"$failed\"}" > "$LAB_DETAILS"
test -z "$failed"
