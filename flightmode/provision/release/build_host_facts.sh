## Prints what decides whether this host can compile a release.
. /etc/os-release
echo "version $VERSION_ID"
echo "machine $(uname -m)"
echo "cores $(nproc)"
awk '/^MemAvailable:/ { print $1, int($2 / 1024) }' /proc/meminfo
## The swap file of an earlier build is about to go.
grep -svF /@swap_name@ /proc/swaps | awk '{ free += $3 - $4 } END { print "SwapFree:", int(free / 1024) }'
echo "disk $(df -PB1M /usr /var/cache | awk 'NR > 1 { print $4 }' | sort -n | head -n 1)"
! grep -qas '^postgres: .*walsender' /proc/[0-9]*/cmdline || echo "primary yes"
! systemctl is-active --quiet 'flightmode-build-*' || echo "compiles yes"
