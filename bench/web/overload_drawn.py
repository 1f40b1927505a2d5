"""Draws sites for `overload.py --seed`, so that the scheduler also meets sites for which nobody has tuned it."""

from dataclasses import replace
from random import Random
from typing import Final

from bench.web import overload_cases as cases
from bench.web.overload_cases import Case, Kind
from bench.web.overload_servers import Server, build_fastapi, build_gunicorn, build_node
from bench.web.overload_traffic import Page, Repeaters, Visitors, Work

_KINDS: Final = (Kind.FLOOD, Kind.CROWD, Kind.HEALTHY, Kind.FLOOD, Kind.STALL, Kind.HEALTHY)
_PATHS: Final = ("/", "/cart", "/account", "/orders/{number}", "/tags/{word}", "/search?q={word}", "/api/me")
_LONGEST_PAGE_S: Final = 0.4
"""With its spread, a slower page would miss the 2 s on an idle site too."""


def draw_case(seed: int, number: int) -> Case:
    """The kinds take turns.  All else depends on the seed."""
    random = Random(f"{seed}/{number}")
    name = f"drawn {seed}/{number}"
    server = _draw_server(random)
    kind = _KINDS[number % len(_KINDS)]
    capacity_per_s = random.uniform(20, 35) if kind in (Kind.CROWD, Kind.STALL) else random.uniform(40, 100)
    pages = _draw_pages(random, server, capacity_per_s)
    usual = Visitors(pages, random.uniform(0.15, 0.3) * capacity_per_s)
    match kind:
        case Kind.CROWD:
            times = round(random.uniform(1.3, 3.5), 1)
            return cases.build_crowd(f"{name} crowd-{times}", server, pages, times)
        case Kind.STALL:
            stall_s = random.randint(3, 10)
            return cases.build_stall(f"{name} stall-{stall_s}", server, pages, stall_s)
        case Kind.FLOOD:
            flood_name, flood = random.choice(list(cases.SLEEPING_FLOODS.items()))
            return Case(f"{name} {flood_name}", kind, server, usual, _resize_flood(random, flood))
    share = random.uniform(0.25, 0.5)
    shapes = {
        "api": cases.build_big_client(server, share),
        "slow-page": cases.build_slow_visitors(server, share, seconds=random.uniform(0.7, 1.5)),
        "long-polls": cases.build_long_polls(server, share, seconds=random.uniform(2, 8)),
        "rush": Visitors(pages, share * capacity_per_s, addresses=200),
    }
    shape = random.choice(list(shapes))
    return Case(f"{name} {shape}", kind, server, usual, shapes[shape])


def _draw_server(random: Random) -> Server:
    workers = random.randint(1, 4)
    threads = random.randint(6, 32)
    pool = random.randint(8, 30)
    gunicorn = build_gunicorn(f"threads {workers}x{threads}", workers, threads)
    return random.choice((gunicorn, gunicorn, build_fastapi(f"fastapi {pool}", pool), build_node(f"node {pool}", pool)))


def _draw_pages(random: Random, server: Server, capacity_per_s: float) -> tuple[Page, ...]:
    """On some sites the processes are the bottleneck, and on others the threads or the pool."""
    while True:
        wait_for_compute = 2 ** random.uniform(-2, 5)
        pages = []
        for path in ("/products/{number}", *random.sample(_PATHS, random.randint(0, 5))):
            size = 2 ** random.uniform(-1.5, 1.5)
            work = Work(wait_s=size * wait_for_compute * random.uniform(0.5, 1.5), compute_s=size)
            method = "POST" if path == "/cart" else "GET"
            pages.append(Page(path, work, random.uniform(0.05, 0.6), random.uniform(1, 10), method))
        scaled = cases.scale_pages(server, pages, capacity_per_s)
        if max(page.work.total_s for page in scaled) <= _LONGEST_PAGE_S:
            return scaled


def _resize_flood(random: Random, flood: Visitors | Repeaters) -> Visitors | Repeaters:
    if isinstance(flood, Visitors):
        return replace(flood, per_s=random.uniform(3, 15))
    factor = 2 ** random.uniform(-1.5, 1)
    work = flood.page.work
    work = Work(wait_s=work.wait_s * factor, compute_s=work.compute_s * factor, stream_s=work.stream_s * factor)
    clients = random.randint(40, 200)
    addresses = clients if flood.addresses == flood.clients else flood.addresses
    return Repeaters(replace(flood.page, work=work), clients, addresses)
