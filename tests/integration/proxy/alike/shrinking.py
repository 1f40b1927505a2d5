"""Shrinks a session that the proxy answers differently to a small one that still fails."""

import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import chain

from simulator import shrink
from tests.integration.proxy.alike.playing import Parted, Scene
from tests.integration.proxy.alike.spoken import Client, Said, Session, turns

_PATIENCE_S = 1.0
_RUNS = 400
"""The most runs that the last step of shrinking may take."""


def describe_fault(made: Scene, session: Session, parted: Parted, within_s: float = 30.0) -> str:
    """Shrink the session that `made` has just played.  Return it with its difference."""
    last, until_s = parted, time.monotonic() + within_s

    def fails(each: Session) -> bool:
        nonlocal last
        found = made.play(each, patience_s=_PATIENCE_S) if time.monotonic() < until_s else None
        if found is None or found.wrong != parted.wrong:
            return False
        last = found
        return True

    counts = made.counts.copy()
    if made.played:
        # Most faults need only the last turns.  Those that were not played can't matter.
        tails = (replace(session, said=tuple(chain(*made.played[-count:]))) for count in (1, 3, 10))
        whole = replace(session, said=tuple(chain(*made.played)))
        session = next(filter(fails, list(tails)), whole)
    small = smaller(session, fails)
    made.counts = counts
    return f"{small}\n{last}"


def smaller(session: Session, fails: Callable[[Session], bool]) -> Session:
    """Remove turns, then messages, and then all else that the session does not need to fail."""
    session = _without_chunks(session, list(turns(session.said)), fails)
    session = _without_chunks(session, [(one,) for one in session.said], fails)
    return shrink.smaller(session, _simpler, fails, runs=_RUNS)


def _without_chunks(session: Session, parts: list[tuple[Said, ...]], fails: Callable[[Session], bool]) -> Session:
    """Try once to remove each half of the parts, then each quarter, and so on."""
    size = len(parts)
    while size > 1:
        size = (size + 1) // 2
        for begin in reversed(range(0, len(parts), size)):
            fewer = parts[:begin] + parts[begin + size :]
            if fails(shorter := replace(session, said=tuple(chain(*fewer)))):
                session, parts = shorter, fewer
    return session


def _simpler(session: Session) -> Iterator[Session]:
    said = session.said
    for number, client in enumerate(session.clients):
        if client != Client():
            clients = list(session.clients)
            clients[number] = Client()
            yield replace(session, clients=tuple(clients))
    for plainer in (
        replace(session, said=tuple(replace(one, cuts=()) for one in said)),
        replace(session, said=tuple(replace(one, is_crowded=False) for one in said)),
        replace(session, said=tuple(replace(one, cancels_late=False) for one in said)),
        replace(session, link_seed=0),
    ):
        if plainer != session:
            yield plainer
    yield from (replace(session, said=each) for each in _with_more_waits(said))
    yield from (replace(session, said=(*said[:at], *said[at + 1 :])) for at in range(len(said)))


def _with_more_waits(said: tuple[Said, ...]) -> Iterator[tuple[Said, ...]]:
    """Yield variants with one more wait, because less pipelining is easier to understand."""
    for at, one in enumerate(said):
        if not one.waits and one.raw[:1] in b"QS":
            yield (*said[:at], replace(one, waits=True), *said[at + 1 :])
