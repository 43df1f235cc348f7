# Unpacks the QEMU of Debian's backports into usr/. It uses the libraries and firmware of the installed QEMU.
use_archive bookworm-backports main
unpack . qemu-system-{x86,common,modules-opengl,modules-spice}/bookworm-backports

# Without this wrapper it would load the installed QEMU's modules, and crash.
program=usr/bin/qemu-system-x86_64
mv $program $program.real
cat > $program <<'SCRIPT'
#!/bin/bash -p
QEMU_MODULE_DIR=${0%/bin/*}/lib/x86_64-linux-gnu/qemu exec -a "$0" "$0.real" "$@"
SCRIPT
chmod +x $program
