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
