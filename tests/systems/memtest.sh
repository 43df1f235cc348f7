# Builds memtest.iso, on which GRUB starts Debian's memtest86+. The package's own CD can't enable the serial console.
use_archive bookworm main
unpack "$work/package" memtest86+
mkdir -p "$work/cd/boot/grub"
cp "$work/package/boot/memtest86+x64.bin" "$work/cd/memtest"
printf '%s\n' 'linux /memtest console=ttyS0,115200 nobench nopause' boot > "$work/cd/boot/grub/grub.cfg"
grub-mkrescue --directory=/usr/lib/grub/i386-pc --fonts= --locales= --themes= -o memtest.iso "$work/cd"
