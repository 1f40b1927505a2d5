## Prints the facts of a host that has a part of the cache, or is to get one.
nft list table @table:raw@ >/dev/null 2>&1 || echo "cache open"
awk '$1 == "MemTotal:" { print "cache memory", int($2 / 1024) }' /proc/meminfo
sed -n 's|.*/usr/bin/\([a-z]*\)-server.*|cache program \1\n|p' @directory@/@settings@ 2>/dev/null
sed -n 's|.*"server_port": *\([0-9]*\).*|cache port \1\n|p' @directory@/@settings@ 2>/dev/null
awk '$2 ~ /^known-/ { print "cache peer", $4 }' @state_dir@/@sentinel_conf@ 2>/dev/null
@print_server_reload:raw@
@list_port_holders:raw@
