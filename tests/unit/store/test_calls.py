"""When a read also asks the next member.  In virtual time."""

import asyncio

from flightmode.store.etcd_calls import EtcdCall, EtcdCaller
from flightmode.store.etcd_endpoint_selection import EtcdEndpoints
from flightmode.store.etcd_http_request import EtcdGateway
from flightmode.store.etcd_messages import Json
from simulator.loop import VirtualLoop

HEADER: Json = {"cluster_id": "1", "member_id": "1", "revision": "1", "raft_term": "1"}


class Members(EtcdGateway):
    """The first member answers after `takes_s`, and the second after half a second."""

    def __init__(self) -> None:
        super().__init__(None)
        self.takes_s = 0.0
        self.asked: list[str] = []

    async def post(self, url: str, path: str, body: Json, connect_s: float) -> Json:
        self.asked.append(url)
        await asyncio.sleep(self.takes_s if url == "first" else 0.5)
        return {"header": HEADER}


def asked_in_reads_of(*times_s: float) -> list[int]:
    """How many members each read has asked.  Raises StoreUnknown if one gets no answer."""

    async def reads() -> list[int]:
        members, counts = Members(), []
        clock = asyncio.get_running_loop().time
        calls = EtcdCaller(members, EtcdEndpoints(("first", "second"), 10.0), clock, 1.0)
        for takes_s in times_s:
            members.takes_s, members.asked = takes_s, []
            await calls.read(EtcdCall("/read", {}, lambda answer: answer))
            counts.append(len(members.asked))
        return counts

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(reads())


def test_a_read_that_is_slower_than_usual_asks_the_next_member() -> None:
    assert asked_in_reads_of(0.01, 0.19, 0.25, 0.25) == [1, 1, 2, 2]


def test_a_distant_member_that_is_as_slow_as_usual_is_asked_alone() -> None:
    assert asked_in_reads_of(0.25, 0.25, 0.3, 0.45) == [2, 1, 1, 2]


def test_the_next_member_keeps_the_time_for_a_handshake() -> None:
    assert asked_in_reads_of(0.6, 60.0) == [2, 2]
