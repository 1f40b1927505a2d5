## Adds a swap file until the build ends.
remove_swap_later() {
    systemd-run --quiet --collect --unit=@unit@ --property=OOMPolicy=continue /bin/sh -c '@remove:raw@'
}
add_swap() {
    install -m 600 /dev/null @swap_file@ || return
    chattr +C @swap_file@ 2>/dev/null || true
    fallocate --length @swap_mb@M @swap_file@ && mkswap --quiet @swap_file@ && swapon @swap_file@
}
trap remove_swap_later EXIT
trap 'exit 1' HUP INT PIPE TERM
systemctl stop @unit@ 2>/dev/null || true
mkdir -p /etc/tmpfiles.d
@write_removal_at_boot:raw@
grep -lsxZ max @limits:raw@ | grep -zv /flightmode-build- >> @lowered@ || true
echo 0 | xargs -0 -a @lowered@ tee >/dev/null 2>&1 || true
if rm -f @swap_file@ 2>/dev/null && ! add_swap; then
    echo "it has little free memory, and can't use a swap file. Install Flightmode from its wheels, or add memory" >&2
    exit 1
fi
