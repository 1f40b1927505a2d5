"""The application's section of /status, and the facts from which its findings are made."""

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


@dataclass(slots=True)
class ReleasesRecordCache:
    """A recent copy of the releases' record.  While etcd doesn't answer, the last copy is used."""

    records: ReleaseRecords
    record: ReleasesRecord | None = None

    async def keep_refreshed(self) -> None:
        while True:
            with suppress(StoreError):
                self.record = (await self.records.read()).value
            await asyncio.sleep(_REFRESH_EVERY_S)

    def add_to_evidence(self, evidence: CustomerEvidence) -> CustomerEvidence:
        return replace(evidence, releases=self.record)


def expect_workers(evidence: CustomerEvidence, app: LiveAppSettings) -> CustomerEvidence:
    """Expect the workers of the present settings, which may have changed since the agent started."""
    return replace(evidence, expected=replace(evidence.expected, workers=app.workers, run_once=app.run_once))


def build_app_status(evidence: CustomerEvidence) -> tuple[StatusAppMachine, ...]:
    """Describe the application on each of its machines."""
    expected_workers = evidence.expected.workers
    return tuple(_describe_machine(machine, expected_workers) for machine in list_app_machines(evidence))


def _describe_machine(machine: AppMachine, expected_workers: tuple[str, ...]) -> StatusAppMachine:
    report = machine.report
    default_state = "unknown" if report is None else "missing"
    workers = {name: StatusWorker(name=name, state=default_state, runs_once=None) for name in expected_workers}
    for worker in report.workers if report else ():
        workers[worker.name] = StatusWorker(
            name=worker.name, state=worker.state, runs_once=worker.runs_once, unwatched=worker.is_unwatched
        )
    files = report and report.files
    return StatusAppMachine(
        name=machine.name,
        known=report is not None,
        release=(report and report.release) or None,
        workers=tuple(workers.values()) if report is None or report.release else (),
        local_files=None if not files or (files.is_partial and not files.count) else files.count,
        tasks=report.tasks if report else None,
    )


_REFRESH_EVERY_S: Final = 5.0
