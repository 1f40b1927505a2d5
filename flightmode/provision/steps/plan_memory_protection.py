"""Ends strict overcommit on a running node, without a restart.  Pure.

Releases up to 0.2 set `vm.overcommit_memory = 2`.  That counts memory which is only reserved, so it
refused the application threads while most of the memory was free.
"""

from typing import Final

from flightmode.model.app.app_paths import PRODUCTION, STAGING
from flightmode.program_files import render_program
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


END_STRICT_MODE: Final = render_program(
    __file__,
    "end_strict_overcommit.sh",
    our_sysctl_file=KERNEL,
    kept_ratio=KEPT_RATIO,
    overcommit=OVERCOMMIT,
    lift_data_limits=_render_for_each_process("prlimit --data=unlimited --pid", PRODUCTION.slice, STAGING.slice),
)


def plan_memory_protection(facts: HostFacts) -> list[ProvisionStep]:
    """Plan this step before the files are written: only the old file shows that it is due."""
    step = ProvisionStep(f"take back Flightmode's {OVERCOMMIT} = 2", END_STRICT_MODE)
    return [step] if OVERCOMMIT in facts.kernel else []
