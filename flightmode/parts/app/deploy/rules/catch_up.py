"""Decides when a steward orders a catch-up: a rollout of the wanted release to the machines that lack it.  Pure.

The machines' reports only trigger the order, whose conductor reads their state itself.  So a false report can only
cause a catch-up that changes nothing, at a limited rate.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.health.worker_finding_codes import CatchUpFails
from flightmode.model.app.app_report import WorkerState
from flightmode.model.app.releases import (
    CatchUpAttempts,
    OrderKind,
    OrderRequest,
    ReleaseOrder,
    ReleasesRecord,
)
from flightmode.parts.app.deploy.rules.orders import has_unfinished_trial
from flightmode.parts.app.workers.rules.findings import list_app_machines

SETTLE_S: Final = 15.0
"""After an order, the machines' reports need this time to show what it has done."""
FIRST_WAIT_S: Final = 30.0
LONGEST_WAIT_S: Final = 1800.0
_ATTEMPTS_BEFORE_FINDING: Final = 3

MachineReleases = Mapping[str, str | None]
"""The result of `name_running_release` for each machine, or None for one that doesn't report."""


def name_running_release(release: str, worker_states: Iterable[str]) -> str:
    """Return the release that a machine reports.  Empty if it has none, or if a deploy has left its workers paused."""
    return "" if WorkerState.PAUSED in worker_states else release


def find_catch_up_reason(record: ReleasesRecord, releases: MachineReleases) -> str:
    """Return why a catch-up is needed, or an empty text.  It never quotes a machine's report."""
    deploys = record.deploys
    if deploys is None:
        return "the cluster has not read the machines' releases" if any(releases.values()) else ""
    if has_unfinished_trial(record, deploys):
        return "a trial was interrupted"
    reasons = []
    for machine, release in sorted(releases.items()):
        if release is None:
            continue
        if release != deploys.good:
            reasons.append(f"{machine} does not run the wanted release")
        elif machine in deploys.drained:
            reasons.append(f"{machine} is still drained after a deploy")
    return ", and ".join(reasons)


def advance_catch_up(
    record: ReleasesRecord, releases: MachineReleases, *, order_id: str, by: str, wall_s: float
) -> ReleasesRecord:
    """Return the record with a catch-up as its open order, if one is due.

    While the reason stays the same, each attempt doubles the wait, even if it ended without an error.
    """
    if record.order is not None:
        return record
    last_outcome = record.outcomes[-1] if record.outcomes else None
    # `abs`, because the clock may have been set back.
    idle_s = float("inf") if last_outcome is None else abs(wall_s - last_outcome.wall_s)
    if idle_s < SETTLE_S:
        return record
    reason = find_catch_up_reason(record, releases)
    if not reason:
        # A silent machine may be the one that is behind.
        is_settled = None not in releases.values() or idle_s > LONGEST_WAIT_S
        return replace(record, catch_up=None) if is_settled else record
    attempt_count = record.catch_up.count if record.catch_up and record.catch_up.reason == reason else 0
    backoff_s = min(FIRST_WAIT_S * 2 ** min(attempt_count - 1, 10), LONGEST_WAIT_S)
    if attempt_count and idle_s < backoff_s:
        return record
    order = ReleaseOrder(OrderRequest(order_id, OrderKind.CATCH_UP, reason=reason), by, wall_s)
    return replace(record, order=order, catch_up=CatchUpAttempts(reason, attempt_count + 1))


def check_catch_up(facts: HealthFacts) -> Iterator[Finding]:
    """Report catch-ups that don't help.  Anybody may read a finding, so it has only their error's code."""
    record = facts.evidence.releases
    if record is None or record.catch_up is None:
        return
    ended_count = record.catch_up.count - (0 if record.order is None else 1)
    machines = list_app_machines(facts.evidence)
    releases = {
        machine.name: None
        if machine.report is None
        else name_running_release(machine.report.release, [worker.state for worker in machine.report.workers])
        for machine in machines
    }
    if ended_count < _ATTEMPTS_BEFORE_FINDING or find_catch_up_reason(record, releases) != record.catch_up.reason:
        return
    text = f"{record.catch_up.reason}, although the cluster keeps trying to catch up"
    if record.outcomes and (error := record.outcomes[-1].error) is not None:
        text += f": the last attempt has failed with {error.code}"
    yield CatchUpFails.build_finding(text)
