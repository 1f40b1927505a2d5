"""Gives a small host a swap file while it compiles.  Pure.

The compiler's unit has a memory limit, which sends its pages there.  Most of them hold the analysed
program, which the optimizer no longer reads.  The kernel would also swap out idle pages of the database
and the proxy, with their secrets.  So Flightmode's running services may not swap meanwhile.
"""

from flightmode.model.hosts.durable_shell import render_durable_write

SWAP_FILE = "/var/cache/flightmode-build.swap"
SWAP_MB = 512
_UNIT = "flightmode-swap"
_AT_BOOT = f"/etc/tmpfiles.d/{_UNIT}.conf"
_LIMITS = "/sys/fs/cgroup/system.slice/*flightmode*/memory.swap.max"
_LOWERED = f"/run/{_UNIT}.limits"
"""Lists the limits that were `max` before."""

# swapoff fails, or is killed, while memory is short.  The kernel then refuses to remove the file.
_REMOVE = (
    'until ! systemctl is-active --quiet "flightmode-build-*" && '
    f"{{ swapoff {SWAP_FILE}; rm -f {SWAP_FILE}; }}; do sleep 5; done; "
    f"echo max | xargs -0 -a {_LOWERED} tee; rm -f {_LOWERED} {_AT_BOOT}"
)


def render_lend_swap() -> str:
    """Return shell lines for a script with `set -e` that goes on to start the build's unit.

    When that script ends, a unit waits for the end of the build, and removes the file.  So does a boot.
    A file that can't be removed still serves an earlier build.  btrfs swaps only to a file with the attribute C.
    """
    print_rules = f"printf 'r! %s\\n' {SWAP_FILE} {_AT_BOOT}"
    return f"""remove_swap_later() {{
    systemd-run --quiet --collect --unit={_UNIT} --property=OOMPolicy=continue /bin/sh -c '{_REMOVE}'
}}
add_swap() {{
    install -m 600 /dev/null {SWAP_FILE} || return
    chattr +C {SWAP_FILE} 2>/dev/null || true
    fallocate --length {SWAP_MB}M {SWAP_FILE} && mkswap --quiet {SWAP_FILE} && swapon {SWAP_FILE}
}}
trap remove_swap_later EXIT
trap 'exit 1' HUP INT PIPE TERM
systemctl stop {_UNIT} 2>/dev/null || true
mkdir -p /etc/tmpfiles.d
{render_durable_write(print_rules, _AT_BOOT)}
grep -lsxZ max {_LIMITS} | grep -zv /flightmode-build- >> {_LOWERED} || true
echo 0 | xargs -0 -a {_LOWERED} tee >/dev/null 2>&1 || true
if rm -f {SWAP_FILE} 2>/dev/null && ! add_swap; then
    echo "it has little free memory, and can't use a swap file. Install Flightmode from its wheels, or add memory" >&2
    exit 1
fi"""
