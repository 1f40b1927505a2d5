"""The setup that `test_etcd_members.py` shares with other tests."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import cast

from flightmode.errors import StoreUnknown
from flightmode.store.etcd_members import EtcdHealth, EtcdMember, EtcdMembers


def member(number: int, name: str, host: str) -> EtcdMember:
    return EtcdMember(number, name, (f"https://{host}:2380",), (), learner=False)


@dataclass
class Members:
    """An in-memory implementation of etcd's membership API."""

    known: tuple[EtcdMember, ...]
    next: int = 100
    unsettled: int = 0
    """How many of the next calls fail with StoreUnknown."""
    version: str = "3.4.23"
    asked: Callable[[], None] = lambda: None
    seats: dict[str, int | None] = field(default_factory=dict)

    async def reserve_seat(self, node: str, number: int | None) -> None:
        self.seats[node] = number

    async def list(self) -> tuple[EtcdMember, ...]:
        self.asked()
        self._settles()
        return self.known

    def _settles(self) -> None:
        if self.unsettled:
            self.unsettled -= 1
            raise StoreUnknown("no answer (https://a:2379: etcdserver: unhealthy cluster)")

    async def remove(self, number: int) -> None:
        self._settles()
        self.known = tuple(each for each in self.known if each.id != number)

    async def add(self, url: str) -> None:
        self._settles()
        if any(each.learner for each in self.known):
            raise StoreUnknown("no answer (etcdserver: too many learner members in cluster)")
        self.known += (EtcdMember(self.next, "", (url,), (), learner=True),)
        self.next += 1

    async def promote(self, number: int) -> None:
        self._settles()
        self.known = tuple(replace(each, learner=False) if each.id == number else each for each in self.known)

    async def health(self) -> dict[str, object]:
        urls = (url for each in self.known for url in each.peer_urls)
        return {url: EtcdHealth(url, 1, 0, self.version, 1, 1, 1, 1) for url in urls}

    @property
    def calls(self) -> EtcdMembers:
        return cast("EtcdMembers", self)


def three() -> Members:
    hosts = (("ams", "10.0.0.1"), ("fra", "10.0.0.2"), ("wit", "10.0.0.3"))
    return Members(tuple(member(n, name, host) for n, (name, host) in enumerate(hosts, start=1)))
