"""Two machines in memory, with an etcd and a conductor."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from flightmode.errors import (
    HostUnreachable,
)
from flightmode.model.app.release_watch import ReleaseWatch, TrialVerdict
from flightmode.model.app.releases import OrderKind, OrderOutcome, OrderRequest, ReleaseOrder, ReleasesRecord
from flightmode.parts.app.deploy.orders import conductor
from flightmode.parts.app.deploy.orders.runner_steps import encode_step, render_request
from flightmode.parts.app.deploy.orders.session import OrderSession
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.parts.app.machines.steps import MachineStep
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.remote.port import RemoteCommandResult
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY, Host, Site

ARCHIVE = b"source"
DIGEST = compute_digest(ARCHIVE)


@dataclass
class Runner:
    """Gets each step as JSON, as a real runner does."""

    host: Host
    settings: Mapping[str, Any]

    async def perform(self, step: MachineStep, token: str, stdin: bytes | None = None) -> RemoteCommandResult:
        if self.host.is_off:
            raise HostUnreachable(f"{self.host.name}: its runner is silent")
        request = json.loads(json.dumps(encode_step(step, token, self.settings)))
        return await self.host.run(render_request(request, self.host.site.cluster_dir.config), stdin)

    async def close(self) -> None: ...


class Cluster(Site):
    """The site with an etcd.  It also stands in for the customers' judgement."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, archives: Path) -> None:
        super().__init__(monkeypatch, WITH_ENTRY)
        self.records = ReleaseRecords(MemoryStore(MemoryCluster()), "shop")
        self.archives = archives
        self.harm = ""
        self.is_going_back_better = True
        self.needs_repeat = False
        self.after_event: Callable[[str], None] = lambda _: None
        (archives / DIGEST).write_bytes(ARCHIVE)
        monkeypatch.setattr(conductor, "CustomerJudge", lambda *_: self)

    def happened(self, event: str) -> None:
        self.after_event(event)
        super().happened(event)

    async def find_harm(self, changed: Sequence[str], others: Sequence[str]) -> str:
        self.happened(f"judge {' '.join(changed)}")
        return self.harm

    async def judge_trial(
        self, changed: Sequence[str], others: Sequence[str], watch: ReleaseWatch
    ) -> TrialVerdict | None:
        self.happened(f"judge {' '.join(changed)}")
        if others and watch.suspicion and watch.suspicion.tasks:
            return None
        return TrialVerdict(self.is_going_back_better, "what was seen", self.needs_repeat)

    async def read(self) -> ReleasesRecord:
        return (await self.records.read()).value

    async def order(self, kind: OrderKind, release: str = "", **more: Any) -> OrderOutcome:
        self.events.clear()
        order = ReleaseOrder(
            OrderRequest(f"id{len((await self.read()).outcomes)}", kind, release, DIGEST, **more), "jo", 0
        )
        await self.records.update(lambda record: replace(record, order=order))
        return await self.conduct()

    async def conduct(self) -> OrderOutcome:
        async def open_runner(name: str, settings: Mapping[str, Any]) -> Runner:
            if self.hosts[name].is_off:
                raise HostUnreachable(f"{name}: its runner is silent")
            return Runner(self.hosts[name], settings)

        session = OrderSession(self.records, await self.records.update(count_start))
        await session.run(
            conductor.Conductor(self.cluster_dir, session, open_runner, self.archives, self.keys).carry_out
        )
        return (await self.read()).outcomes[-1]


def count_start(record: ReleasesRecord) -> ReleasesRecord:
    return replace(record, order=replace(record.order, starts=record.order.starts + 1, node="ams"))
