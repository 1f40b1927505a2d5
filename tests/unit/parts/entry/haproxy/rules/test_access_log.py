"""What the access log keeps of a path, and how it counts lost lines."""

import itertools
import time

import pytest

from flightmode.model.web.access_log import LoggedRequest
from flightmode.parts.entry.haproxy.rules.access_log import LostRequests, parse_datagram


def parse_request(path: str = "/", worker: int = 7, number: int = 0) -> LoggedRequest:
    datagram = f"request {worker} {number} 192.0.2.1 - 200 0 1 - - {path.encode().hex().upper()} -"
    request = parse_datagram(datagram.encode())
    assert request is not None
    return request


def log_path(path: str) -> str:
    return parse_request(path).path


@pytest.mark.parametrize(
    "segment", ["a" * 40 + "7", "7" + "a" * 15, "abcdefghijklmnoP", "me@example.org", "0123abcd-0123-"]
)
@pytest.mark.parametrize("parent", ["internationalization", "reset"])
def test_a_segment_that_looks_like_a_secret_is_masked(parent: str, segment: str) -> None:
    assert log_path(f"/{parent}/{segment}/") == f"/{parent}/*/"


def test_lost_lines_are_counted_once_and_late_ones_are_not() -> None:
    lost = LostRequests()
    seconds = [[(7, 40), (7, 42)], [(7, 41), (8, 0), (8, 0), (8, 2)], [(7, 50)], [], []]
    counts = [lost.count_new(parse_request("/", worker, number) for worker, number in second) for second in seconds]
    assert counts == [0, 0, 0, 7, 0]


def test_a_long_word_costs_little_more_than_short_ones() -> None:
    def measure_s(path: str) -> float:
        began_s = time.thread_time()
        for _ in range(100):
            # Each path is new, so that no cache has it.
            log_path(f"/{next(numbers)}%{path}")
        return time.thread_time() - began_s

    numbers = itertools.count()
    long_word_s = min(measure_s("/" + "a" * 289) for _ in range(3))
    assert long_word_s < 4 * measure_s("/abcdefghi" * 29)
