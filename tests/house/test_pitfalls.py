"""Checks that each of the 56 known mistakes of poolers has a row in the docs, and a test."""

import re
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "contributing/proxy-pitfalls.md"
ROW = re.compile(r"^\| (\d+) \|", re.MULTILINE)
DEFINED = re.compile(r"^\s*(?:async def|def|fn) (?:test_)?pitfall((?:_\d+)+)_[a-z]", re.MULTILINE)


@cache
def mistakes() -> frozenset[int]:
    """Return the pitfall numbers in the names of tests.  One name may have several."""
    sources = [*ROOT.glob("tests/**/*.py"), *ROOT.glob("rust/**/*.rs")]
    found = (each for source in sources for each in DEFINED.findall(source.read_text()))
    return frozenset(int(number) for each in found for number in each.split("_") if number)


@pytest.mark.parametrize("number", range(1, 57))
def test_each_mistake_has_a_test_with_its_number(number: int) -> None:
    assert number in mistakes()


def test_the_page_has_a_row_for_each_mistake_that_is_tested() -> None:
    rows = [int(number) for number in ROW.findall(PAGE.read_text())]
    assert rows == sorted(mistakes()) == list(range(1, 57))
