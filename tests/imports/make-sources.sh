# Creates the directory `vm` with the same VM as Proxmox, VMware and libvirt keep it.
set -e
mkdir vm; cp "$(dirname "$0")"/*.* vm; cd vm; cp /usr/share/OVMF/OVMF_VARS_4M.fd vars.raw
head -c 2M /dev/urandom > root.raw; head -c 3M /dev/urandom > data.raw; truncate -s 4M data.raw
qemu-img convert -O qcow2 root.raw root.qcow2
qemu-img convert -O vmdk -o subformat=twoGbMaxExtentSparse root.raw root.vmdk
qemu-img convert -O vmdk -o subformat=monolithicFlat data.raw data.vmdk
python3 vma.py 100.conf scsi0=root.raw efidisk0=vars.raw virtio1=data.raw > a.vma; gzip -k a.vma
