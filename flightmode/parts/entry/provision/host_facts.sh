## Prints the facts of a host that has a web entry, or is to get one.
nft list table @table:raw@ >/dev/null 2>&1 || echo "entry open"
enabled=$(systemctl is-enabled @debian_haproxy@ 2>/dev/null)
if [ "$enabled" = masked ]; then echo "entry debian masked"
elif [ "$enabled" = enabled ] || systemctl is-active --quiet @debian_haproxy@; then
    echo "entry debian used"
fi
! systemctl is-active --quiet @debian_nginx@ || echo "entry nginx"
[ ! -e @nginx@ ] || dpkg -S @nginx@ >/dev/null 2>&1 || echo "entry nginx"
@list_clients:raw@@list_port_holders:raw@
