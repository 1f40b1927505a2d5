## Prints the free space on the disks of etcd and PostgreSQL, and on a new machine their fsync time.
set -- /var/lib
above=@data@
while [ ! -d "$above" ]; do above=$(dirname "$above"); done
[ "$(stat -c %d "$above")" = "$(stat -c %d "$1")" ] || set -- "$1" "$above"
for at; do
    echo "free $(df -PB1M "$at" | awk 'NR==2 { print $4 }') $at"
    [ -e @current@/@complete@ ] || run_in "$at" sh -c 'began=$(date +%s%N); probe=.flightmode-fsync.$$.$began
        dd if=/dev/zero of="$probe" bs=8k count=100 oflag=dsync conv=excl 2>/dev/null
        ended=$(date +%s%N)
        rm -f "$probe"
        echo "fsync $(( (ended - began) / 100 ))"'
done
