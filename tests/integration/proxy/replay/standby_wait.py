"""Makes commits wait for a standby that does not exist, and cancels those waits."""

from concurrent.futures import ThreadPoolExecutor

from tests.integration.proxy.frames import Wire, words
from tests.integration.proxy.replay.rig import Rig
from tests.wait import until_blocking

QUIET = "SET LOCAL client_min_messages = error"
WAITS = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


def await_standbys(rig: Rig, names: str) -> None:
    """Commits use the value that the checkpointer has read, and it reloads before a checkpoint."""
    rig.server.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
    rig.server.sql("SELECT pg_reload_conf()")
    until_blocking(lambda: rig.value("SHOW synchronous_standby_names") == names, "it is reloaded")
    rig.server.sql("CHECKPOINT")


def cancel_waits(rig: Rig, wire: Wire) -> list[str]:
    """Cancel each wait for the standby at once, also the proxy's own, and return the answer."""
    with ThreadPoolExecutor(1) as reader:
        answer = reader.submit(wire.until_ready)
        until_blocking(lambda: rig.rows(WAITS), "the commit waits")
        until_blocking(lambda: not rig.rows(WAITS) and answer.done(), "the commit is answered")
    return words(answer.result())
