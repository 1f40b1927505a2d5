"""Shrinks a session that the proxy answers differently to a small one that still fails."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from simulator import shrink
from tests.integration.proxy.alike.spoken import Client, Said, Session

_RUNS = 400
"""The most runs that shrinking a session may take."""


def smaller(session: Session, fails: Callable[[Session], bool]) -> Session:
    """Remove messages, large chunks first, while the session still fails and `_RUNS` allows."""
    return shrink.smaller(session, _simpler, fails, runs=_RUNS)


def _simpler(session: Session) -> Iterator[Session]:
    said = session.said
    size = len(said)
    while size > 1:
        size = (size + 1) // 2
        for begin in range(0, len(said), size):
            yield replace(session, said=(*said[:begin], *said[begin + size :]))
    for number, client in enumerate(session.clients):
        if client != Client():
            clients = list(session.clients)
            clients[number] = Client()
            yield replace(session, clients=tuple(clients))
    if any(one.cut for one in said):
        yield replace(session, said=tuple(replace(one, cut=0) for one in said))
    yield from (replace(session, said=each) for each in _with_more_waits(said))


def _with_more_waits(said: tuple[Said, ...]) -> Iterator[tuple[Said, ...]]:
    """Yield variants with one more wait, because less pipelining is easier to understand."""
    for at, one in enumerate(said):
        if not one.waits and one.raw[:1] in b"QS":
            yield (*said[:at], replace(one, waits=True), *said[at + 1 :])
