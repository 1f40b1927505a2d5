"""Ends strict overcommit on a running node, without a restart.  Pure.

Releases up to 0.2 set `vm.overcommit_memory = 2`.  That counts memory which is only reserved, so it
refused the application threads while most of the memory was free.
"""

from typing import Final

from flightmode.model.app.app_paths import PRODUCTION, STAGING
from flightmode.provision.desired.desired_state import KERNEL
from flightmode.provision.desired.memory_requirements import OVERCOMMIT
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.step import ProvisionStep

KEPT_RATIO: Final = "/etc/sysctl.d/00-overcommit-ratio.conf"
"""An owner's own mode 2 may depend on our ratio.  The name sorts first, so that the owner's ratio wins."""


def _render_for_each_process(command: str, *units: str) -> str:
    """A process may end meanwhile, and root in a container may not change limits."""
    pids = f"grep -lsE '/({'|'.join(units)})(/|$)' /proc/[0-9]*/cgroup | cut -d / -f 3"
    return f"{pids} | xargs -r -n 1 {command} 2>/dev/null || true"


# The last setting outside our file wins, as at the next boot (sysctl.d(5)).  In mode 2, the
# application's processes got a limit on what they reserve.
END_STRICT_MODE: Final = f"""set -e
settings=$(/lib/systemd/systemd-sysctl --cat-config --no-pager)
mode=$(echo "$settings" | awk -F = '/^# \\// {{ ours = $0 == "# {KERNEL}" }} {{ gsub(/[ \\t\\r]/, "") }}
    !ours && $1 ~ /^-?vm.overcommit_memory$/ {{ mode = $2 }} END {{ print mode + 0 }}')
if [ "$mode" = 2 ]; then
    sed -n '/^vm.overcommit_ratio/p' {KERNEL} > {KEPT_RATIO}
else
    [ "$(sysctl -n {OVERCOMMIT})" != 2 ] || sysctl -q {OVERCOMMIT}="$mode"
    {_render_for_each_process("prlimit --data=unlimited --pid", PRODUCTION.slice, STAGING.slice)}
fi"""


def plan_memory_protection(facts: HostFacts) -> list[ProvisionStep]:
    """Plan this step before the files are written: only the old file shows that it is due."""
    step = ProvisionStep(f"take back Flightmode's {OVERCOMMIT} = 2", END_STRICT_MODE)
    return [step] if OVERCOMMIT in facts.kernel else []
