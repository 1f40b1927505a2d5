"""`flightmode drain`, `undrain` and `maintenance`: store the request in etcd, and wait until the entries follow it."""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Final

from flightmode.errors import EntryRequestChanged, EntryUnfinished, RequestWrong
from flightmode.model.web.entry import MachineDrain
from flightmode.model.web.entry_overview import DRAIN_PATH, MAINTENANCE_PATH, UNDRAIN_PATH, EntryOverview
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.local.progress_events import Report, ignore_progress
from flightmode.parts.entry.drain.rules import progress
from flightmode.parts.entry.state.node_requests import fetch_overview, post_request, wait_for_rule
from flightmode.parts.entry.state.rules.overview import (
    PendingCondition,
    client_cache_time_s,
    dns_change_time_s,
    machine_addresses,
)
from flightmode.shell_template import sh

USUAL_S: Final = 180
"""The default time limit.  The time for DNS changes and for the TTL comes on top."""


@dataclass(frozen=True, slots=True)
class EntryChangeResult:
    """A wish that all living entries were seen to follow."""

    took_s: float
    notes: tuple[str, ...] = ()
    """What the user should know besides, as sentences."""


async def drain_machine(
    cluster: ClusterClient,
    machine: str,
    *,
    app_only: bool = False,
    within_s: float | None = None,
    report: Report = ignore_progress,
) -> EntryChangeResult:
    """Drain a machine, and return when it was seen quiet.  May be repeated.

    Raises DrainRefused, with nothing changed, if no other application would serve customers.
    Raises EntryUnfinished at the time limit; the drain then stays.  Raises EntryRequestChanged, NoEntry,
    RequestWrong.
    """
    before = await fetch_overview(cluster)
    _refuse_unknown_machine(before, machine, "drain")
    request = MachineDrain(machine, app_only=app_only)
    accepted = await post_request(cluster, DRAIN_PATH, {"machine": machine, "app_only": app_only})
    if within_s is None:
        dns_s = dns_change_time_s(before, machine_addresses(before, machine)) + client_cache_time_s(before)
        within_s = USUAL_S + (0 if app_only else dns_s)
    waited = await wait_for_rule(cluster, before, _DrainWaitRule(request, accepted["revision"]), within_s, report)
    if waited.left:
        same = [machine, "--app-only"] if app_only else [machine]
        raise EntryUnfinished(
            f"{machine} is not quiet after {within_s:g} s:{waited.pending_text}\n"
            f"The drain stays. Wait again, or end it with `{sh(t'flightmode undrain {machine}')}`.",
            hint=sh(t"flightmode drain {same} --within {max(600, round(2 * within_s))}"),
        )
    return EntryChangeResult(waited.took_s, tuple(progress.list_drain_caveats(waited.seen, request)))


async def undrain_machine(
    cluster: ClusterClient, machine: str, *, within_s: float | None = None, report: Report = ignore_progress
) -> EntryChangeResult:
    """End a drain, and return when the machine was seen to get customers.  May be repeated.

    Raises EntryUnfinished at the time limit; the drain has ended all the same.  Raises EntryRequestChanged,
    NoEntry, RequestWrong.
    """
    before = await fetch_overview(cluster)
    try:
        revision = (await post_request(cluster, UNDRAIN_PATH, {"machine": machine}))["revision"]
    except RequestWrong:
        # Only the node knows whether a machine that has left flightmode.toml is still drained.
        _refuse_unknown_machine(before, machine, "undrain")
        raise
    if machine not in before.site.machine_by_address.values():
        return EntryChangeResult(0.0, (f"{machine} has no entry any more.",))

    def rule(overview: EntryOverview) -> Sequence[PendingCondition]:
        if progress.has_revision(overview, revision) and (other := progress.find_drain(overview, machine)):
            raise EntryRequestChanged(f"{other.by or 'somebody'} has drained {machine} again meanwhile")
        return progress.list_undrain_waits(overview, machine, revision)

    if within_s is None:
        within_s = USUAL_S + dns_change_time_s(before, machine_addresses(before, machine))
    waited = await wait_for_rule(cluster, before, rule, within_s, report)
    if waited.left:
        raise EntryUnfinished(
            f"{machine} is not back after {within_s:g} s:{waited.pending_text}\n"
            "The drain has ended, so the machine returns by itself when this is repaired."
        )
    notes = progress.list_general_caveats(waited.seen)
    if waited.seen.wishes.maintenance is not None:
        notes.append("Maintenance is on. End it with `flightmode maintenance off`.")
    return EntryChangeResult(waited.took_s, tuple(notes))


async def set_maintenance(
    cluster: ClusterClient, *, on: bool, within_s: float = 60.0, report: Report = ignore_progress
) -> EntryChangeResult:
    """Turn maintenance on or off, and return when all living entries were seen to follow.

    Raises EntryUnfinished at the time limit; the request then stays.  Raises EntryRequestChanged, NoEntry.
    """
    before = await fetch_overview(cluster)
    revision = (await post_request(cluster, MAINTENANCE_PATH, {"on": on}))["revision"]
    wanted, other = ("on", "off") if on else ("off", "on")

    def rule(overview: EntryOverview) -> Sequence[PendingCondition]:
        if progress.has_revision(overview, revision) and (overview.wishes.maintenance is not None) != on:
            raise EntryRequestChanged(f"somebody has turned maintenance {other} meanwhile")
        return progress.list_maintenance_waits(overview, revision, on=on)

    waited = await wait_for_rule(cluster, before, rule, within_s, report)
    if waited.left:
        raise EntryUnfinished(
            f"not every entry was seen to follow within {within_s:g} s:{waited.pending_text}\n"
            f"Maintenance stays {wanted}. Each entry follows as soon as it can."
        )
    return EntryChangeResult(waited.took_s, tuple(progress.list_general_caveats(waited.seen)))


class _DrainWaitRule:
    """The rule of one drain, with the memory of when its addresses were first seen out of DNS."""

    def __init__(self, request: MachineDrain, revision: int) -> None:
        self._request = request
        self._revision = revision
        self._out_since_s: float | None = None

    def __call__(self, overview: EntryOverview) -> Sequence[PendingCondition]:
        machine = self._request.machine
        now_s = time.monotonic()
        if machine not in overview.site.machine_by_address.values():
            raise EntryRequestChanged(f"{machine} was removed from [entry] meanwhile")
        if progress.has_revision(overview, self._revision):
            stored = progress.find_drain(overview, machine)
            if stored is None:
                raise EntryRequestChanged(f"somebody has undrained {machine} meanwhile: it gets requests")
            if stored.app_only and not self._request.app_only:
                text = f"{stored.by or 'somebody'} has changed the drain of {machine} to --app-only"
                raise EntryRequestChanged(text)
        if not progress.is_out_of_dns(overview, machine):
            self._out_since_s = None
        elif self._out_since_s is None:
            self._out_since_s = now_s
        out_s = 0.0 if self._out_since_s is None else now_s - self._out_since_s
        return progress.list_drain_waits(overview, self._request, self._revision, out_s)


def _refuse_unknown_machine(overview: EntryOverview, machine: str, verb: str) -> None:
    names = [listed.name for listed in overview.site.machines]
    if machine in names:
        return
    text = f"no entry runs on a machine {machine!r}; choose from: {', '.join(names)}"
    close = get_close_matches(machine.strip().lower(), names, n=1)
    raise RequestWrong(text, hint=sh(t"flightmode {verb} {close[0]}") if close else "flightmode entry")
