# Runs `poolctl host check`. The test guest boots the lab machine's own kernel.
mkdir -p /boot
ln -sf /lab/guest/vmlinuz "/boot/vmlinuz-$(uname -r)"

# The lab machine is fully emulated, so allow more time than usual.
code=0
poolctl host check h2 --within 10m -o json > "$dir/report" || code=$?
cat "$dir/report"
tr -d '\n' < "$dir/report" > "$LAB_DETAILS"
[ $code = 0 ]
# A skipped check does not change the exit code, so verify that each one passed.
passed() { tr -d ' \n' < "$dir/report" | grep -qF "\"check\":\"$1\",\"subject\":\"$2\",\"status\":\"passed\""; }
passed kvm ""
passed boot "/boot/vmlinuz-$(uname -r)"
passed migration h2toh1
passed migration h1toh2
passed q35-migration h2toh1
passed q35-migration h1toh2
# The pool keeps only the firmware that its first q35 VM has imported.
[ -z "$(poolctl vm list -o name)$(poolctl image list -o name | sed /^firmware-/d)" ]
