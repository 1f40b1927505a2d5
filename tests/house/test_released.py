"""Checks that everything that a release offered to users still exists."""

from pathlib import Path

import pytest

from tests.house.offered import offered

RELEASED = sorted((Path(__file__).parent / "released").glob("*.txt"))
RETIRED = (
    "error FM552 ",
    "error FM560 ",
    "error FM638 ",
    "error FM674 ",
    "error FM914 ",
    "route POST /clients",
)
"""The beginnings of lines that only a program older than 0.3.0 could use or cause."""


@pytest.fixture(scope="module")
def today() -> set[str]:
    return set(offered())


@pytest.mark.parametrize("version", RELEASED, ids=lambda path: path.stem)
def test_nothing_that_was_offered_is_gone(version: Path, today: set[str]) -> None:
    then = version.read_text().splitlines()
    assert len(then) > 500
    assert [line for line in then if line not in today and not line.startswith(RETIRED)] == []


def test_nothing_that_was_retired_is_reused(today: set[str]) -> None:
    assert [line for line in today if line.startswith(RETIRED)] == []


def test_the_manual_names_each_released_commit() -> None:
    page = (Path(__file__).parents[2] / "contributing/releasing.md").read_text()
    table = page.partition("## The released commits")[2].partition("\n## ")[0]
    assert [path.stem for path in RELEASED if path.stem not in table] == []


def test_every_kind_of_promise_is_listed(today: set[str]) -> None:
    kinds = {line.partition(" ")[0] for line in today}
    assert kinds == {"verb", "key", "route", "metric", "error", "console"}
    for known in (
        "verb switchover --to",
        "verb node replace --by",
        "key proxy.pool_size",
        "key nodes.*.host",
        "route GET /status answer .nodes[].lag_bytes",
        "metric flightmode_replica_lag_bytes {replica}",
        "console SHOW POOLS cl_waiting",
    ):
        assert known in today
