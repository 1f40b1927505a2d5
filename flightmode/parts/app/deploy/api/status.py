"""The application's part of /status."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from flightmode.errors import StoreError
from flightmode.health.facts import CustomerEvidence
from flightmode.machine.live_app_settings import LiveAppSettings
from flightmode.model.app.releases import ReleasesRecord
from flightmode.model.monitoring.status import StatusAppMachine, StatusWorker
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.parts.app.workers.rules.findings import AppMachine, list_app_machines


def expect_workers(evidence: CustomerEvidence, app: LiveAppSettings) -> CustomerEvidence:
    """Judge the machines by these workers, which may have changed since the agent's start."""
    return replace(evidence, expected=replace(evidence.expected, workers=app.workers, run_once=app.run_once))


def build_app_status(evidence: CustomerEvidence) -> tuple[StatusAppMachine, ...]:
    """Describe the application on each of its machines."""
    expected = evidence.expected.workers
    return tuple(_describe_machine(each, expected) for each in list_app_machines(evidence))


def _describe_machine(machine: AppMachine, expected: tuple[str, ...]) -> StatusAppMachine:
    report, state = machine.report, "unknown" if machine.report is None else "missing"
    workers = {name: StatusWorker(name=name, state=state, runs_once=None) for name in expected}
    for each in report.workers if report else ():
        workers[each.name] = StatusWorker(name=each.name, state=each.state, runs_once=each.runs_once)
    files = report and report.files
    return StatusAppMachine(
        name=machine.name,
        known=report is not None,
        release=(report and report.release) or None,
        workers=tuple(workers.values()) if report is None or report.release else (),
        local_files=None if not files or (files.is_partial and not files.count) else files.count,
    )


_EVERY_S: Final = 5.0


@dataclass(slots=True)
class ReleasesRecordCache:
    """While etcd does not answer, the last copy stays."""

    records: ReleaseRecords
    record: ReleasesRecord | None = None

    async def keep_refreshed(self) -> None:
        while True:
            with suppress(StoreError):
                self.record = (await self.records.read()).value
            await asyncio.sleep(_EVERY_S)

    def add_to_evidence(self, evidence: CustomerEvidence) -> CustomerEvidence:
        return replace(evidence, releases=self.record)
