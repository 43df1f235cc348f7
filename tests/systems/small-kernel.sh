# Builds vmlinux: a small configuration of Debian's kernel source, for `cargo xtask bench containers --small-kernel`.
# It runs application containers, but has no packet filter, bridges, BPF, security modules or memory hot-plug.
options="64BIT SMP HYPERVISOR_GUEST PARAVIRT KVM_GUEST PVH X86_X2APIC ACPI ACPI_BUTTON PCI PCI_MSI HOTPLUG_PCI HOTPLUG_PCI_ACPI
    NO_HZ_IDLE HIGH_RES_TIMERS PRINTK BUG SLUB COMPACTION BLK_DEV_INITRD BINFMT_ELF BINFMT_SCRIPT
    MULTIUSER SYSVIPC POSIX_MQUEUE POSIX_TIMERS FUTEX EPOLL SIGNALFD TIMERFD EVENTFD SHMEM AIO ADVISE_SYSCALLS MEMBARRIER RSEQ
    FILE_LOCKING INOTIFY_USER FHANDLE SECCOMP NAMESPACES UTS_NS IPC_NS PID_NS NET_NS USER_NS CGROUPS MEMCG CGROUP_PIDS
    BLOCK BLK_DEV EXT4_FS EXT4_FS_POSIX_ACL EXT4_FS_SECURITY MISC_FILESYSTEMS SQUASHFS SQUASHFS_FILE_DIRECT SQUASHFS_LZ4
    PROC_FS PROC_SYSCTL VM_EVENT_COUNTERS SYSFS TMPFS DEVTMPFS NET PACKET UNIX INET IPV6 NETDEVICES NET_CORE
    TTY UNIX98_PTYS SERIAL_8250 SERIAL_8250_CONSOLE INPUT INPUT_EVDEV HW_RANDOM HW_RANDOM_VIRTIO
    VIRTIO_MENU VIRTIO_PCI VIRTIO_MMIO VIRTIO_BLK VIRTIO_NET VIRTIO_CONSOLE VIRTIO_BALLOON"
use_archive bookworm main bookworm-security
unpack "$work" linux-source-6.1
tar -C "$work" -xf "$work/usr/src/linux-source-6.1.tar.xz" --exclude=drivers/gpu/drm/amd/include
source=$work/linux-source-6.1
# This is tinyconfig with the options above. Merging them afterwards would enable the defaults of each new menu.
{
    grep -hv SLOB "$source"/{kernel,arch/x86}/configs/tiny*.config | grep -v SLUB
    printf 'CONFIG_%s=y\n' EXPERT $options
} > "$work/fragment"
make -s -C "$source" KCONFIG_ALLCONFIG="$work/fragment" allnoconfig
for option in $options; do
    grep -qx "CONFIG_$option=y" "$source/.config" || { echo "the kernel's configuration lacks $option" >&2; exit 1; }
done
make -s -C "$source" vmlinux
strip -o vmlinux "$source/vmlinux"
