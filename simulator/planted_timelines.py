"""The planted bugs of timeline numbers (B3)."""

from collections.abc import Mapping
from types import MappingProxyType

from simulator.planted import Mutant

NUMBERS = (
    Mutant(
        "PostgreSQL chooses the timeline number",
        (("agent/action_executor.py", "promote(action.skipped)", "promote()"),),
        breaks=("B3",),
    ),
    Mutant(
        "a forced failover skips no timeline number",
        (("decide/next_timeline.py", "max(highest, reserved) + 2", "max(highest, reserved) + 1"),),
        breaks=("B3",),
    ),
    Mutant(
        "a forced failover overlooks the reserved timeline number",
        (("decide/next_timeline.py", "max(highest, reserved) + 2", "highest + 2"),),
        breaks=("B3",),
    ),
)

BY_PLAN_OF_NUMBERS: Mapping[str, str] = MappingProxyType(
    {
        "PostgreSQL chooses the timeline number": "two-promoted-apart",
        "a forced failover skips no timeline number": "a-person-forces-a-failover-at-once",
        "a forced failover overlooks the reserved timeline number": ("a-forced-leader-that-publishes-no-timeline"),
    }
)
"""The kept plan that finds it."""
