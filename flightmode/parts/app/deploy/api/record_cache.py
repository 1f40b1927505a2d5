"""Keeps a recent copy of the releases' record, for the findings in /status."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from flightmode.errors import StoreError
from flightmode.health.facts import CustomerEvidence
from flightmode.model.app.releases import ReleasesRecord
from flightmode.parts.app.deploy.store.records import ReleaseRecords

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
