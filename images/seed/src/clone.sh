# keep_passwords INSTANCE: undoes what cloud-init does to the passwords of existing users at a first boot, such as locking them.
keep_passwords() {
    saved=/var/lib/poold/passwords
    if is_first_boot; then
        [ -e "$saved" ] || return 0
        cut -d: -f1,2 /etc/shadow | grep -vxFf - "$saved" | chpasswd -e
        rm -f "$saved"
    elif [ "$(cat "$saved.instance" 2> /dev/null)" != "$1" ]; then
        mkdir -p "${saved%/*}" && (umask 077 && cut -d: -f1,2 /etc/shadow > "$saved") && echo "$1" > "$saved.instance"
    fi
}

# Stops cloud-init from adding the seed's SSH keys again, since they may have been removed from the original. The original
# needs them if it was cloned before its first boot had reached the last stage.
keep_keys() {
    for marker in /var/lib/cloud/instances/*/sem/config_scripts_vendor; do
        [ -s "$marker" ] || continue
        # cloud-init reads this file again after the boot hooks, and it vanishes with the boot.
        echo 'allow_public_ssh_keys: false' >> /run/cloud-init/cloud.cfg
        return 0
    done
}
