"""Gives a small host a swap file while it compiles.  Pure.

The compiler's unit has a memory limit, which sends its pages there.  Most of them hold the analysed
program, which the optimizer no longer reads.  The kernel would also swap out idle pages of the database
and the proxy, with their secrets.  So Flightmode's running services may not swap meanwhile.
"""

from flightmode.model.hosts.build_swap_file import SWAP_FILE, SWAP_MB
from flightmode.model.hosts.durable_shell import render_durable_write
from flightmode.program_files import render_program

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
    return render_program(
        __file__,
        "lend_swap.sh",
        unit=_UNIT,
        remove=_REMOVE,
        swap_file=SWAP_FILE,
        swap_mb=SWAP_MB,
        write_removal_at_boot=render_durable_write(print_rules, _AT_BOOT),
        limits=_LIMITS,
        lowered=_LOWERED,
    )
