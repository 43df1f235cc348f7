/** Systems that the pool can fetch by name. Generated from its catalogue. */
export const SYSTEMS: readonly { name: string; title: string }[] = [
  { name: "almalinux-10", title: "AlmaLinux 10" },
  { name: "almalinux-9", title: "AlmaLinux 9" },
  { name: "arch", title: "Arch Linux" },
  { name: "debian-12", title: "Debian 12 (bookworm)" },
  { name: "debian-13", title: "Debian 13 (trixie)" },
  { name: "fedora-44", title: "Fedora 44" },
  { name: "opensuse-15.6", title: "openSUSE Leap 15.6 (end of life)" },
  { name: "opensuse-16.0", title: "openSUSE Leap 16.0" },
  { name: "rocky-9", title: "Rocky Linux 9" },
  { name: "ubuntu-22.04", title: "Ubuntu 22.04 LTS (jammy)" },
  { name: "ubuntu-24.04", title: "Ubuntu 24.04 LTS (noble)" },
];
