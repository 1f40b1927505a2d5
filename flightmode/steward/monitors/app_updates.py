"""The duty `app-updates`: records in etcd what the application's machines report about their updates.

A proxy keeps nothing across a reboot, so the start of a wait is recorded here.  The record of a
silent machine stays, so that silence ends no alert.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from flightmode.model.text.printable import escape_unprintable
from flightmode.model.traffic import proxy_traffic
from flightmode.model.traffic.app_machine_updates import (
    APP_UPDATES_DUTY,
    AppMachineUpdates,
    AppUpdatesReport,
    SystemUpdates,
)
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.full_pools import decode_newest_reports

_EVERY_S: Final = 60.0
_LONGEST_TEXT: Final = 300
_MOST_UPDATES: Final = 99_999


def build_app_updates_duty(
    names: Sequence[str], ask_nodes: Callable[[str], Awaitable[Iterable[Mapping[str, Any]]]]
) -> Duty:
    """`names` are those of [provision.apps].  Without any, the duty only forgets the machines that were removed."""

    async def work(context: DutyContext) -> None:
        last = await context.reports.read_report(AppUpdatesReport, APP_UPDATES_DUTY) or AppUpdatesReport()
        records = {machine.name: machine for machine in last.machines}
        answers = await ask_nodes(proxy_traffic.PATH) if names else ()
        for name, system in _find_newest_systems(answers).items():
            records[name] = _build_record(name, system, records.get(name), context.wall_s)
        report = AppUpdatesReport(tuple(records[name] for name in names if name in records))
        if report != last:
            await context.reports.publish(report)

    return Duty(APP_UPDATES_DUTY, DutyPlacement.ANYWHERE, _EVERY_S, work, lasts_s=300.0)


def _find_newest_systems(answers: Iterable[Mapping[str, Any]]) -> dict[str, SystemUpdates]:
    """Return what each proxy has last reported about its machine, to any of the nodes that gave these answers."""
    systems = {}
    for heard in sorted(decode_newest_reports(answers), key=lambda heard: heard.ago_s, reverse=True):
        if heard.traffic and heard.traffic.system:
            systems[heard.proxy] = heard.traffic.system
    return systems


def _build_record(name: str, raw: SystemUpdates, last: AppMachineUpdates | None, wall_s: float) -> AppMachineUpdates:
    updates = min(max(raw.updates, 0), _MOST_UPDATES)
    system = SystemUpdates(_clean(raw.system), _clean(raw.reboot), updates, _clean(raw.unseen))
    since_s = wall_s if last is None or last.due_since_wall_s is None else min(last.due_since_wall_s, wall_s)
    return AppMachineUpdates(name, system, since_s if system.is_due else None)


def _clean(text: str) -> str:
    """The machine may be compromised, and its words reach etcd and the operator's terminal."""
    return escape_unprintable(text)[:_LONGEST_TEXT]
