"""Keeps customers away from an entry machine while an operation disturbs it.

`leaving/NAME.drained` records a drain that the operation made.  So a repeated command ends that
drain, and never one that the user made.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from flightmode.config.derived.derive_entry_site import entry_machines
from flightmode.errors import DrainRefused, EntryUnfinished, RequestRefused, RequestWrong
from flightmode.model.web.entry import MachineDrain
from flightmode.model.web.entry_overview import DRAIN_PATH, UNDRAIN_PATH, EntryOverview
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.local.unfinished_node_replacements import drain_record_path, write_record
from flightmode.parts.entry.drain.commands import drain_machine
from flightmode.parts.entry.drain.rules import progress, wishes
from flightmode.parts.entry.state.node_requests import fetch_overview, post_request, wait_for_rule
from flightmode.parts.entry.state.rules.overview import (
    PendingCondition,
    classify_entries,
    dns_change_time_s,
    is_app_up,
    machine_addresses,
)
from flightmode.shell_template import sh

_STORED_WITHIN_S: Final = 60.0
_MAY_NEVER_END: Final = ("requests", "customers")
"""The waits for WebSockets, and for clients that ignore the TTL."""


@dataclass(frozen=True, slots=True)
class PriorDrainState:
    """The state to which a machine returns."""

    wall_s: float
    """The nodes' time just before the operation's drain."""
    was_up: bool
    was_app_only: bool
    """Whether the user had drained only its application."""

    def is_own_drain(self, request: MachineDrain | None) -> bool:
        """Whether this drain is the operation's.  The user may have made a new one since."""
        is_of_then = request is not None and abs(request.wall_s - self.wall_s) < _STORED_WITHIN_S
        return request is not None and is_of_then and not request.app_only


@asynccontextmanager
async def drain_for_operation(cluster_dir: ClusterDir, machine: str, again: str, report: Report) -> AsyncIterator[None]:
    """Drain the machine, if it has an entry.  It stays drained until `end_operation_drain`.

    `again` is the command that continues after a failure.  Raises RequestRefused if customers need
    this machine, and EntryUnfinished.
    """
    record = drain_record_path(cluster_dir.path, machine)
    try:
        if machine in entry_machines(cluster_dir.config):
            async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
                await drain_and_wait(cluster, record, machine, again, report)
        yield
    except BaseException:
        if record.exists():
            undrain = sh(t"flightmode undrain {machine} --config {cluster_dir.path}")
            text = f"{machine} may still be drained.\nTo continue: {again}\nTo give up: {undrain}"
            report(Caution(text))
        raise


async def drain_and_wait(cluster: ClusterClient, record: Path, machine: str, again: str, report: Report) -> None:
    """Drain the machine and wait until it is quiet, unless no customer would gain from that."""
    overview = await fetch_overview(cluster)
    request = progress.find_drain(overview, machine)
    earlier = _read_prior_state(record)
    is_up = is_app_up(machine, classify_entries(overview).living)
    if machine not in overview.site.machine_by_address.values():
        # flightmode.toml names its entry, but `provision` has not installed it yet.
        return
    if not _can_others_serve(overview, machine):
        if request is None and overview.wishes.maintenance is None and is_up is not False:
            raise _last_machine_error(machine, again)
        report(f"{machine}: no application serves customers now, so a drain would not help them")
        return
    if request is None or request.app_only:
        was_up = is_up is not False or (earlier is not None and earlier.was_up)
        write_record(record, json.dumps(asdict(PriorDrainState(overview.wall_s, was_up, request is not None))))
    report(f"{machine}: draining, so that customers use the other machines")
    try:
        notes = (await drain_machine(cluster, machine, report=report)).notes
    except DrainRefused as refusal:
        await asyncio.to_thread(record.unlink, missing_ok=True)
        raise _last_machine_error(machine, again) from refusal
    except EntryUnfinished:
        overview = await fetch_overview(cluster)
        left = progress.list_drain_waits(overview, MachineDrain(machine), overview.wishes_revision)
        if any(wait.topic not in _MAY_NEVER_END for wait in left):
            raise
        notes = tuple(f"Continuing, although {wait.text}." for wait in left)
    for note in notes:
        report(Caution(note))


def _can_others_serve(overview: EntryOverview, machine: str) -> bool:
    """Whether the nodes would accept a new drain of this machine."""
    try:
        wishes.add_drain(wishes.remove_drain(overview.wishes, machine, overview.site), MachineDrain(machine), overview)
    except DrainRefused:
        return False
    return True


async def end_operation_drain(cluster_dir: ClusterDir, machine: str, again: str, wait_s: float, report: Report) -> None:
    """End the operation's drain of this machine, if there is one.  Raises EntryUnfinished."""
    record = drain_record_path(cluster_dir.path, machine)
    if record.exists() and cluster_dir.config.entry.domains:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
            await restore_prior_state(cluster, record, machine, again, wait_s, report)
    record.unlink(missing_ok=True)


async def restore_prior_state(
    cluster: ClusterClient, record: Path, machine: str, again: str, wait_s: float, report: Report
) -> None:
    """Restore the user's wish, and wait until the machine serves as it did before."""
    overview = await fetch_overview(cluster)
    before = _read_prior_state(record)
    request = progress.find_drain(overview, machine)
    revision = overview.wishes_revision
    if before is None or (request is not None and not before.is_own_drain(request)):
        return
    has_entry = machine in overview.site.machine_by_address.values()
    if request is not None and before.was_app_only and has_entry:
        await post_request(cluster, DRAIN_PATH, {"machine": machine, "app_only": True})
        report(f"{machine}: its application stays drained, as you had it")
        return
    if request is not None or not has_entry:
        revision = await _request_undrain(cluster, machine, revision)
    if not has_entry:
        return

    def rule(latest: EntryOverview) -> Sequence[PendingCondition]:
        waits = progress.list_undrain_waits(latest, machine, revision)
        return [wait for wait in waits if before.was_up or wait.topic != "application"]

    within_s = wait_s + dns_change_time_s(overview, machine_addresses(overview, machine))
    waited = await wait_for_rule(cluster, overview, rule, within_s, report)
    if waited.left:
        raise EntryUnfinished(
            f"{machine} does not serve customers again after {within_s:g} s:{waited.pending_text}\n"
            "It is no longer drained. No further machine was changed. Repair it, and continue.",
            hint=again,
        )
    report(f"{machine}: undrained, and serves as before")


async def _request_undrain(cluster: ClusterClient, machine: str, revision: int) -> int:
    """Return the wishes' revision.  The nodes refuse if they know neither machine nor drain."""
    try:
        return int((await post_request(cluster, UNDRAIN_PATH, {"machine": machine}))["revision"])
    except RequestWrong:
        return revision


def _read_prior_state(record: Path) -> PriorDrainState | None:
    return PriorDrainState(**json.loads(record.read_text())) if record.exists() else None


def _last_machine_error(machine: str, again: str) -> RequestRefused:
    return RequestRefused(
        f"{machine} was not changed, because no other machine is known to serve your customers.\n"
        f"Start or undrain the application on another machine, and then run:\n  {again}\n"
        "To accept an outage instead, run `flightmode maintenance on` first, and `flightmode "
        "maintenance off` afterwards.",
        hint="flightmode entry",
    )
