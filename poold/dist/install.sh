#!/bin/sh
# Installs or upgrades the programs under /usr/local, with manual pages, shell completions, a systemd unit and the
# guest files of containers.
# `--remove` uninstalls them. The host's data in /var/lib/poold is not touched. To install into a system image:
# DESTDIR=DIRECTORY ./install.sh
set -eu
from=$(dirname "$(readlink -f "$0")")/files
to=${DESTDIR:-}/usr/local

# Succeeds if a VM runs on this host.
vm_runs() {
    for words in $(grep -slzE '(^|/)poold-vm$' /proc/[0-9]*/cmdline); do
        if grep -qsz '/vms/vm-' "$words"; then return 0; fi
    done
    return 1
}

has_systemd() { [ -z "${DESTDIR:-}" ] && [ -d /run/systemd/system ]; }

case "${1:-}" in
'')
    [ -n "${DESTDIR:-}" ] || sh "$from/../check-upgrade" upgrade
    mkdir -p "$to"
    # A running executable can't be overwritten, only replaced.
    cp -R --remove-destination "$from/." "$to"
    if has_systemd; then
        systemctl daemon-reload
        mode=$(systemctl show --property=KillMode --value poold.service)
        if systemctl --quiet is-active poold.service && [ "$mode" != process ] && vm_runs; then
            echo "The old version still runs: its unit has KillMode=$mode, so a restart would end the VMs of this host." >&2
        else
            # VMs keep running across the daemon's restart.
            systemctl try-restart poold.service
        fi
    fi
    echo "Installed in $to. To create a pool or join one: poold --help, or $to/share/doc/poold/docs/install.md"
    ;;
--remove)
    if [ -z "${DESTDIR:-}" ] && vm_runs; then
        echo "VMs run on this host. Migrate them away with \`poolctl host drain HOST\`, or stop them." >&2
        exit 1
    fi
    unit=$to/lib/systemd/system/poold.service
    # Another unit may override the installed one and run a different program.
    if has_systemd && [ "$(systemctl show --property=FragmentPath --value poold.service)" = "$unit" ]; then
        systemctl disable --now poold.service
    fi
    (cd "$from" && find . -type f) | while read -r file; do rm -f "$to/$file"; done
    rm -rf "$to/share/doc/poold" "$to/share/doc/poolctl" "$to/share/doc/poold-guest" "$to/share/poold"
    if has_systemd; then systemctl daemon-reload; fi
    echo "Removed. The data of this host stays in /var/lib/poold."
    ;;
*)
    echo "usage: $0 [--remove]" >&2
    exit 2
    ;;
esac
