# Unpacks libvirt and sshd into usr/, with the libraries that this machine lacks. Installing them would start their services.
use_archive bookworm main
cp /var/lib/dpkg/status "$work/status"
fetch_with_dependencies libvirt-daemon libvirt-clients openssh-server
unpack .
mkdir -p usr
