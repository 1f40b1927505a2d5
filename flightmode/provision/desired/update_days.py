"""Gives each machine its own day for automatic updates.  Pure.

An update can restart the network, and apt's own timer fires on all machines within one hour.
These drop-ins turn nothing on, and leave the daily refresh of apt's lists alone.
"""

from typing import Final

from flightmode.config import Config
from flightmode.machine.pending_update_queries import UPGRADE
from flightmode.machine.update_turn import LEFT_BEHIND, TIMER_DROP_IN
from flightmode.model.hosts.durable_shell import render_durable_write
from flightmode.provision.desired.desired_state import PUBLIC, UNITS, DesiredFile
from flightmode.provision.desired.systemd_units import quote_argument

UPDATE_TIMER: Final = f"{UNITS}/{TIMER_DROP_IN}"
UPDATE_CONDITION: Final = f"{UNITS}/apt-daily-upgrade.service.d/zz-flightmode.conf"
_DAYS: Final = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_FIRST_HOUR: Final = 6
_HOURS_APART: Final = 11
"""Between machines that must share a day.  It has no factor of 24, so 168 machines each get their own hour."""


def build_update_day_files(config: Config, name: str) -> tuple[DesiredFile, ...]:
    """Return the drop-ins.  The day follows the order of flightmode.toml, which a replaced node keeps."""
    turn, day = divmod([*config.nodes, *config.provision.apps].index(name), len(_DAYS))
    hour = (_FIRST_HOUR + turn * _HOURS_APART) % 24
    timer = f"""# Made by `flightmode provision`.  Each machine has its own time for automatic updates.
[Timer]
OnCalendar=
OnCalendar={_DAYS[day]} {hour:02}:05 UTC
RandomizedDelaySec=0
# Machines that boot together would catch up together.
Persistent=false
"""
    note = render_durable_write(f"apt-get -s {' '.join(UPGRADE)}", LEFT_BEHIND)
    condition = f"""# Made by `flightmode provision`.
# The timer also fires late: after a pause of the machine, or at once when it gets an earlier day.
[Service]
ExecCondition=/bin/sh -c 'date -u +%%u-%%H | grep -qx {day + 1}-{hour:02}'
# `flightmode status` reports the security updates that a turn has left behind.
ExecStartPost=-/bin/sh -c {quote_argument(note)}
"""
    return DesiredFile(UPDATE_CONDITION, condition.encode(), PUBLIC), DesiredFile(UPDATE_TIMER, timer.encode(), PUBLIC)
