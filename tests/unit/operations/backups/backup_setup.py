"""The setup that `test_backup.py` shares with other tests."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, cast

from flightmode.api.routes.backups import BackupBody, build_backups_answer, request_backup, request_rehearsal
from flightmode.errors import NodeUnreachable
from flightmode.operations.backups.list_and_request import WaitClock
from flightmode.operations.backups.list_and_request import request_backup as back_up
from flightmode.operations.backups.list_and_request import request_rehearsal as rehearse
from flightmode.operations.clients.api import ClusterClient, NodeResponse
from flightmode.operations.local.progress_events import News
from flightmode.steward.loop import Steward
from simulator.memory.store import MemoryStore
from tests.unit.steward.duties_setup import Stage, looks


@dataclass
class Person:
    """A user who runs these commands against an in-memory API.  Each pause takes 5 simulated s."""

    stage: Stage
    stewards: list[Steward]
    """The stewards that are running."""
    said: list[News] = field(default_factory=list)
    waited_s: float = 0.0
    meanwhile: Callable[[], object] = lambda: None
    answers: bool = True
    rival: bool = False
    """Whether another user requests an incremental backup right after this one's request."""
    left_out: tuple[str, ...] = ()

    async def post(self, path: str, body: dict[str, Any]) -> NodeResponse:
        store = MemoryStore(self.stage.world.cluster)
        if path == "/backups/rehearsal":
            return NodeResponse("ams", 202, (await request_rehearsal(store, "main", "ada")).model_dump())
        accepted = await request_backup(store, "main", BackupBody(**body), "ada")
        if self.rival:
            await request_backup(store, "main", BackupBody(full=False), "bob")
        return NodeResponse("ams", 202, accepted.model_dump())

    async def get_best(self, *_: object) -> NodeResponse:
        if not self.answers:
            raise NodeUnreachable("no node answers")
        world = self.stage.world
        found = await build_backups_answer(MemoryStore(world.cluster), "main", world.now)
        return NodeResponse("ams", 200, found.model_dump(mode="json", exclude=set(self.left_out)))

    async def pause(self, _: float) -> None:
        self.stage.world.now += 5
        self.waited_s += 5
        self.meanwhile()
        await looks(*self.stewards)
        await asyncio.gather(*(t for t in asyncio.all_tasks() if t.get_name() == "archive"))

    async def backs_up(self, *, full: bool = False) -> dict[str, Any]:
        pace, api = WaitClock(lambda: self.waited_s, self.pause), cast("ClusterClient", self)
        return await back_up(api, full=full, wait_s=3600, report=self.said.append, pace=pace)

    async def rehearses(self) -> dict[str, Any]:
        pace, api = WaitClock(lambda: self.waited_s, self.pause), cast("ClusterClient", self)
        return await rehearse(api, wait_s=3600, report=self.said.append, pace=pace)
