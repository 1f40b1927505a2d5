"""Clients that wait for a server get it in turn."""

import threading
import time
from collections.abc import Iterator

import pytest

from tests.integration.proxy.stage import Stage, staged
from tests.wait import WAIT_S

# A client that gets no processor asks less often, however fair the proxy is.
pytestmark = [pytest.mark.integration, pytest.mark.timing]


@pytest.fixture
def stage() -> Iterator[Stage]:
    with staged(databases={"*": {"pool_size": 1}}) as made:
        yield made


def test_pitfall_55_who_waits_is_served_in_turn(stage: Stage):
    """Eight busy clients share one server, and each gets about the same number of turns."""
    counts = [0] * 8
    all_are_in = threading.Barrier(len(counts), timeout=WAIT_S)

    def work(number: int) -> None:
        with stage.connect() as connection:
            all_are_in.wait()
            until_s = time.monotonic() + 1.5
            while time.monotonic() < until_s:
                connection.execute("SELECT pg_sleep(0.001)")
                counts[number] += 1

    threads = [threading.Thread(target=work, args=(number,)) for number in range(len(counts))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert max(counts) <= 2 * min(counts) + 5, counts
