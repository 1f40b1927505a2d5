"""Makes commits wait for a standby that does not exist, and cancels those waits."""

import select
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.integration.proxy.frames import Wire, words
from tests.integration.proxy.replay.rig import Rig
from tests.wait import until_blocking

QUIET = "SET LOCAL client_min_messages = error"
WAITING = "wait_event = 'SyncRep'"


def await_standbys(rig: Rig, names: str) -> None:
    """Commits use the value that the checkpointer has read, and it reloads before a checkpoint."""
    rig.server.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
    rig.server.sql("SELECT pg_reload_conf()")
    until_blocking(lambda: rig.value("SHOW synchronous_standby_names") == names, "it is reloaded")
    rig.server.sql("CHECKPOINT")


@contextmanager
def standby_away(rig: Rig) -> Iterator[None]:
    """Make each commit with `synchronous_commit = on` wait until the block ends."""
    await_standbys(rig, "nobody")
    try:
        yield
    finally:
        await_standbys(rig, "")


def has_answer(wire: Wire) -> bool:
    return bool(wire.unread or select.select([wire.socket], [], [], 0)[0])


def await_waiter(rig: Rig) -> int:
    """Return the pid of the backend whose commit waits."""
    ((pid,),) = until_blocking(lambda: rig.rows(f"SELECT pid FROM pg_stat_activity WHERE {WAITING}"), "a commit waits")
    return int(pid)


def still_waits(rig: Rig, pid: int) -> bool:
    """Whether the backend waits for the standby after it has dealt with the cancels so far."""

    def sleeps_again() -> bool:
        status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
        return "sleeping" in status["State"] and not int(status["ShdPnd"], 16) & 1 << signal.SIGINT - 1

    until_blocking(sleeps_again, "the backend has handled its signals")
    return rig.backends(f"pid = {pid} AND {WAITING}") == 1


def cancel_wait(rig: Rig) -> bool:
    """Cancel the commit that waits. Return whether it goes on waiting."""
    pid = await_waiter(rig)
    assert rig.value(f"SELECT pg_cancel_backend({pid})")
    return still_waits(rig, pid)


def assert_outlasts_a_cancel(rig: Rig, wire: Wire, request: bytes) -> list[str]:
    """Send a request that commits orders. They must appear only once the standby is back. Return the answer."""
    before = rig.orders()
    with standby_away(rig):
        wire.send(request)
        assert (cancel_wait(rig), rig.orders()) == (True, before)
    answer = words(wire.until_ready())
    assert rig.orders() > before
    return answer
