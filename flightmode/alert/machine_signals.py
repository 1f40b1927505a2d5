"""Turns the stewards' measurements into signals: disks that fill up, stewards that are silent."""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from flightmode.alert.signal import CUSTOMERS_UNAFFECTED, AlertLevel, AlertSignal
from flightmode.errors import DiskFillsSoon, ServiceSilent, StewardSilent
from flightmode.health.machine_load_history import MachineReadings
from flightmode.health.preflight import DISK_SPARE_S, DependenciesReport
from flightmode.model.format_duration import humanize_duration

SILENT_S: Final = 1800.0
"""A steward says how its machine is every five minutes."""
_TREND_S: Final = 3600.0
"""How long a trend must last, so that one import doesn't count."""
_ASKED_S: Final = 600.0
_AWAY_S: Final = 120.0


def machine_signals(
    readings: Sequence[MachineReadings], heard: Collection[str], wall_s: float, until_wall_s: float
) -> Iterator[AlertSignal]:
    """Yield the signals about the machines.

    `heard` are the nodes whose agent publishes.  The status reports machines that are down.  A disk
    must last until three days after `until_wall_s`, which is now or the landing.
    """
    for each in readings:
        silent_s = wall_s - each.wall_s
        if silent_s > SILENT_S and each.node in heard:
            cause = (
                f"The steward of {each.node} has been silent for {humanize_duration(silent_s)}: it is not "
                "making backups, and can't alert anybody."
            )
            command = "systemctl status flightmode-steward"
            yield AlertSignal(StewardSilent.code, each.node, AlertLevel.WARNING, CUSTOMERS_UNAFFECTED, cause, command)
        full_s = each.disk_full_wall_s()
        if silent_s <= SILENT_S and full_s is not None and full_s < until_wall_s + DISK_SPARE_S:
            cause = (
                f"The disk of {each.node} will be full in {humanize_duration(full_s - wall_s)} at this "
                "rate: then nobody can save anything."
            )
            command = "flightmode explain disk-filling-up"
            yield AlertSignal(
                DiskFillsSoon.code,
                each.node,
                AlertLevel.WARNING,
                CUSTOMERS_UNAFFECTED,
                cause,
                command,
                after_s=_TREND_S,
            )


def dependency_signals(found: DependenciesReport | None, wall_s: float) -> Iterator[AlertSignal]:
    """Yield news about failing third-party services.

    Nobody here can fix them, but all should know.
    """
    if found is None or wall_s - found.wall_s > _ASKED_S:
        return
    for each in found.services:
        # The verdict on the customers reports the user's own websites.
        if not each.answers and not each.is_own:
            customers = f"Features that need {each.name} don't work."
            cause = (
                f"{each.name} is not answering properly: {each.evidence}. If it is your own site, "
                "move it to [websites] in flightmode.toml: then you get an alarm."
            )
            command = "flightmode preflight"
            yield AlertSignal(
                ServiceSilent.code, each.name, AlertLevel.NEWS, customers, cause, command, after_s=_AWAY_S
            )
