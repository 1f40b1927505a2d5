"""The heartbeat to an external monitor.  Only the node that sends the alerts sends it."""

from dataclasses import dataclass

from aiohttp import web
from aiohttp.test_utils import TestServer

from flightmode.model.cluster import ClusterState, Mode
from flightmode.steward.alerts.outside_heartbeat import duty_of
from flightmode.steward.duty import Duty
from flightmode.steward.loop import Clocks, Steward
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.memory.store import MemoryCluster, MemoryStore

LED = ClusterState("7", 3, "ams", Mode.SYNC, ("fra",), 1, "bootstrap", 0.0)


@dataclass
class Speaker:
    """A fake of the duty `alerts`, which says whether this node sends them."""

    is_it: bool = False

    def is_sending(self) -> bool:
        return self.is_it

    async def is_first(self) -> bool:
        return self.is_it


async def test_it_comes_from_the_node_that_sends_the_alerts_and_ends_when_none_does() -> None:
    heard, now = list[str](), [1000.0]

    async def hear(request: web.Request) -> web.Response:
        heard.append(request.match_info["node"])
        return web.Response()

    app = web.Application()
    app.router.add_get("/{node}", hear)
    async with TestServer(app, host="127.0.0.1") as outside:
        etcd, speakers = MemoryCluster(), {name: Speaker() for name in ("ams", "fra")}
        await MemoryStore(etcd).commit((), (Put(keys.state("main"), codec.dump(LED)),))

        def steward(name: str) -> tuple[Steward, Duty]:
            duty = duty_of(str(outside.make_url(f"/{name}")), speakers[name], 5.0)
            clocks = Clocks(lambda: now[0], lambda: now[0])
            return Steward(name, "main", MemoryStore(etcd), (duty,), clocks), duty

        stewards = [steward(name)[0] for name in speakers]

        async def minute() -> list[str]:
            heard.clear()
            for _ in range(12):
                now[0] += 5.0
                for each in stewards:
                    await each.look()
                    for work in each._work.values():
                        await work.task
            return heard.copy()

        assert await minute() == []
        speakers["fra"].is_it = True
        assert set(await minute()) == {"fra"}
        speakers["fra"].is_it, speakers["ams"].is_it = False, True
        assert set(await minute()) == {"ams"}
        speakers["ams"].is_it = False
        assert await minute() == []
