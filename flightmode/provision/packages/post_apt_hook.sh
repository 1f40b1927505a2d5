#!/bin/sh
## Hosts keep this file.  It notes which processes of our units still use replaced files.
# Made by `flightmode provision`.  apt runs this after it has changed packages.
umask 022
@rebuild:raw@for unit in @services@; do
    for pid in $(grep -lsE "/$unit(/|\$)" /proc/[0-9]*/cgroup | cut -d/ -f3); do
        ! grep -qsE @replaced_file@ "/proc/$pid/maps" || echo "$unit $pid"
    done
done > @stale@.new
mv @stale@.new @stale@
[ ! -s @stale@ ] ||
    echo "Flightmode still runs replaced files. To restart it safely: flightmode upgrade --system"
