"""The cases of `overload.py`, and the servers with which each means something."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from bench.web.overload_servers import CONF, FASTAPI, PROCFILE, THREADS, Server, add_socketio
from bench.web.overload_traffic import Chatters, Clients, Page, Repeaters, Visitors, Work


class Kind(Enum):
    """Decides how a case runs, and how it is judged."""

    FLOOD = auto()
    CROWD = auto()
    STALL = auto()
    HEALTHY = auto()
    FAILOVER_IN_CROWD = auto()
    FAILOVERS = auto()
    DEPLOYS = auto()


@dataclass(frozen=True, slots=True)
class Case:
    name: str
    kind: Kind
    server: Server
    usual: Visitors
    """They begin a few seconds before the measurement."""
    added: Clients | None = None
    """They begin with it."""
    stall_s: float = 0.0
    machines: int = 1
    """All clients connect to the first."""

    @property
    def label(self) -> str:
        return f"{self.name}, {self.server.name}"

    @property
    def needs_cluster(self) -> bool:
        return any(page.work.query_s is not None for page in self.usual.pages)

    @property
    def burns_cpu(self) -> bool:
        return isinstance(self.added, Repeaters) and self.added.page.work.burn_s > 0


SLOW_PAGE_FLOODS: Final[dict[str, Visitors | Repeaters]] = {
    "script": Repeaters(Page("/archive/all", Work(wait_s=4)), clients=120, addresses=1),
    "crawler": Repeaters(Page("/archive/{number}", Work(wait_s=4)), clients=120, addresses=120),
    "payments": Visitors((Page("/pay/{number}", Work(wait_s=25), method="POST"),), per_s=5, patience_s=60),
    "tenant": Repeaters(Page("/report/acme/{word}", Work(wait_s=3)), clients=120, addresses=1),
    "thumbnails": Repeaters(Page("/thumbnail", Work(compute_s=0.2)), clients=60, addresses=60),
}
SLEEPING_FLOODS: Final[dict[str, Visitors | Repeaters]] = SLOW_PAGE_FLOODS | {
    "own-path": Repeaters(Page("/products/{number}", Work(wait_s=4)), clients=120, addresses=20),
    "slugs": Repeaters(Page("/blog/{word}", Work(wait_s=4)), clients=120, addresses=120),
    "export": Repeaters(Page("/export", Work(stream_s=4)), clients=120, addresses=120),
}
_CPU_FLOOD: Final = Repeaters(Page("/thumbnail", Work(burn_s=0.2)), clients=60, addresses=60)
_QUERY_FLOOD: Final = Repeaters(Page("/search?q={word}", Work(query_s=5)), clients=60, addresses=60)
CASES: Final = (
    *SLEEPING_FLOODS,
    *("crowd-1.5", "crowd-3", "stall", "api", "slow-page", "long-polls", "socketio"),
    *("cpu", "query", "failover-in-crowd", "failovers", "deploys"),
)
_USUAL_PER_S: Final = 15.0
_ROOMY_PER_S: Final = 100.0
_TIGHT_PER_S: Final = 20.0
"""The capacity of a site that gets a crowd.  It is low, so that several crowds fit into one load generator."""
_PATIENCE_IN_FAILOVER_S: Final = 30.0


def compute_capacity(server: Server, pages: Sequence[Page]) -> float:
    """Return how many of these pages the server can answer in a second."""
    weights = sum(page.weight for page in pages)
    compute_s = sum(page.weight * page.work.compute_s for page in pages) / weights
    total_s = sum(page.weight * page.work.total_s for page in pages) / weights
    return 1 / max(compute_s / server.processes, total_s / server.slots)


def scale_pages(server: Server, pages: Sequence[Page], capacity_per_s: float) -> tuple[Page, ...]:
    """Change all the pages' times by one factor, so that the server has this capacity."""
    factor = compute_capacity(server, pages) / capacity_per_s
    return tuple(
        replace(page, work=replace(page.work, wait_s=page.work.wait_s * factor, compute_s=page.work.compute_s * factor))
        for page in pages
    )


def build_crowd(name: str, server: Server, pages: tuple[Page, ...], times: float) -> Case:
    """The visitors rise from half of the capacity to `times` the capacity."""
    capacity_per_s = compute_capacity(server, pages)
    crowd = Visitors(pages, (times - 0.5) * capacity_per_s, addresses=200)
    return Case(name, Kind.CROWD, server, Visitors(pages, 0.5 * capacity_per_s), crowd)


def build_stall(name: str, server: Server, pages: tuple[Page, ...], stall_s: float) -> Case:
    visitors = Visitors(pages, 0.6 * compute_capacity(server, pages), patience_s=3, attempts=4)
    return Case(name, Kind.STALL, server, visitors, stall_s=stall_s)


def build_big_client(server: Server, share: float) -> Visitors:
    """One address that keeps this share of the server's slots busy, with 30 requests a second."""
    page = Page("/api/items/{number}", Work(wait_s=min(1.0, share * server.slots / 30)), spread=0.1)
    return Visitors((page,), per_s=30, addresses=1)


def build_slow_visitors(server: Server, share: float, seconds: float) -> Visitors:
    """Visitors of a page that always takes `seconds`, who keep this share of the server's slots busy."""
    return Visitors((Page("/quote", Work(wait_s=seconds)),), per_s=share * server.slots / seconds)


def build_long_polls(server: Server, share: float, seconds: float) -> Repeaters:
    """Long polls in this share of the server's threads, or of 200 connections if it is asynchronous."""
    clients = round(share * (200 if server.is_async else server.slots))
    return Repeaters(Page("/poll", Work(idle_s=seconds), spread=0.3), clients, addresses=clients)


def _build_shop(server: Server, capacity_per_s: float, query_s: float | None = None) -> tuple[Page, ...]:
    def build_page(path: str, size: float, weight: float, method: str = "GET") -> Page:
        return Page(path, Work(wait_s=0.3 * size, compute_s=size, query_s=query_s), 0.25, weight, method)

    pages = [
        build_page("/products/{number}", size=1, weight=6),
        build_page("/", size=0.5, weight=3),
        build_page("/cart", size=1.5, weight=1, method="POST"),
    ]
    return scale_pages(server, pages, capacity_per_s)


def list_cases(server: Server) -> Iterator[Case]:
    """Yield the cases that mean something with this server."""
    usual = Visitors(_build_shop(server, _ROOMY_PER_S), _USUAL_PER_S)
    slow_page = Case("slow-page", Kind.HEALTHY, server, usual, build_slow_visitors(server, 0.55, seconds=1.5))
    if server is PROCFILE:
        yield slow_page
        return
    floods = SLOW_PAGE_FLOODS if server is CONF else SLEEPING_FLOODS
    yield from (Case(name, Kind.FLOOD, server, usual, flood) for name, flood in floods.items())
    if server is CONF:
        return
    tight = _build_shop(server, _TIGHT_PER_S)
    yield from (build_crowd(f"crowd-{times:g}", server, tight, times) for times in (1.5, 3))
    yield build_stall("stall", server, tight, stall_s=8)
    yield Case("api", Kind.HEALTHY, server, usual, build_big_client(server, 0.6))
    if not server.is_synchronous:
        yield slow_page
        checkout = Page("/checkout", Work(wait_s=1.2), weight=2, method="POST")
        buyers = replace(usual, pages=(*usual.pages, checkout))
        yield Case("long-polls", Kind.HEALTHY, server, buyers, build_long_polls(server, 0.6, seconds=5))
    if server in (THREADS, FASTAPI):
        # The second machine knows none of the first one's sessions.
        yield Case("socketio", Kind.HEALTHY, add_socketio(server), replace(usual, per_s=2), Chatters(40), machines=2)
    yield Case("cpu", Kind.FLOOD, server, usual, _CPU_FLOOD)
    yield from _list_cluster_cases(server)


def _list_cluster_cases(server: Server) -> Iterator[Case]:
    usual = Visitors(_build_shop(server, _ROOMY_PER_S, query_s=0), _USUAL_PER_S)
    yield Case("query", Kind.FLOOD, server, usual, _QUERY_FLOOD)
    crowd = build_crowd("failover-in-crowd", server, _build_shop(server, _TIGHT_PER_S, query_s=0), times=1.5)
    yield replace(crowd, kind=Kind.FAILOVER_IN_CROWD)
    patient = replace(usual, patience_s=_PATIENCE_IN_FAILOVER_S)
    yield Case("failovers", Kind.FAILOVERS, server, patient)
    if server is THREADS:
        # A drained machine has no requests, so its server makes no difference.
        yield Case("deploys", Kind.DEPLOYS, server, patient, machines=2)
