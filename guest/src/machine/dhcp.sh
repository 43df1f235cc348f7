#!tools/bin/busybox sh
# udhcpc runs this with the lease in its environment. It configures the NIC and reports one line to the agent.
set -f
ip() { tools/bin/busybox ip -4 "$@"; }

lease="$ip/$mask $router $staticroutes $mtu"
old=
[ ! -e "lease-$metric" ] || read -r old < "lease-$metric"
case $1 in
    bound | renew) ;;
    deconfig) [ -n "$old" ] || exit 0 ;;
    *) exit 0 ;;
esac

if [ "$old" != "$lease." ]; then
    [ -z "$old" ] || ip address del "${old%% *}" dev "$interface"
    : > "lease-$metric"
    if [ -n "$ip" ]; then
        [ -z "$mtu" ] || ip link set "$interface" mtu "$mtu"
        ip address add "$ip/$mask" broadcast + dev "$interface"
        # Classless routes replace the router option (RFC 3442).
        set -- ${staticroutes:-${router:+0.0.0.0/0 ${router%% *}}}
        while [ $# -ge 2 ]; do
            via="via $2 onlink"
            [ "$2" != 0.0.0.0 ] || via=
            ip route add "$1" $via dev "$interface" metric "$metric"
            shift 2
        done
        echo "$lease." > "lease-$metric"
    fi
fi
echo "$metric|$ip|$dns|${search:-$domain}"
