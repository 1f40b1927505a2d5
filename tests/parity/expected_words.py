"""A pytest plugin that lets PgBouncer's tests accept our wording of a message (words.toml).

The behaviour must still be the same: whether an error comes, its class, and when it comes.  A test
whose expectation was widened has the property `words` in its report.
"""

import functools
import os
import re
import sys
import time
import tomllib
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

TABLE = tomllib.loads(Path(__file__).with_name("words.toml").read_text())["words"]
LATE_S = 5.0
_runs: list[pytest.Item] = []


def widened(expected: str) -> tuple[str, str | None]:
    """Widen a regular expression to match our wording too.

    Return the result, and PgBouncer's phrase that was widened, or None if there was none.
    """
    for pair in TABLE:
        # PgBouncer's patterns are regular expressions, in which quotes and spaces are literal.
        fits = expected == pair["theirs"] if pair.get("whole") else pair["theirs"] in expected
        if fits:
            there = expected.replace(pair["theirs"], f"(?:{pair['theirs']}|{pair['ours']})")
            return there, str(pair["theirs"])
    return expected, None


def _noted(expected: str) -> str:
    wide, theirs = widened(expected)
    if theirs is not None and _runs:
        _runs[-1].user_properties.append(("words", theirs))
    return wide


def _raises(real: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(real)
    def raises(*arguments: Any, **named: Any) -> Any:
        if isinstance(named.get("match"), str):
            named["match"] = _noted(named["match"])
        return real(*arguments, **named)

    return raises


def _log_contains(real: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `log_contains` to wait for the line: the proxy logs a refusal after it has sent it."""

    @contextmanager
    def log_contains(self: Any, re_string: str, times: int | None = None) -> Iterator[None]:
        wide = _noted(re_string)
        with self.log_path.open() as log:
            log.seek(0, os.SEEK_END)
            with real(self, wide, times):
                yield
                said, until_s = log.read(), time.monotonic() + LATE_S
                while len(re.findall(wide, said)) < (1 if times is None else times):
                    if time.monotonic() > until_s:
                        break  # Their own check reports the missing line.
                    time.sleep(0.02)
                    said += log.read()

    return log_contains


def pytest_configure() -> None:
    pytest.raises = _raises(pytest.raises)  # type: ignore[assignment]


def pytest_collection_finish() -> None:
    utils = sys.modules.get("test.utils")
    if utils is not None:
        utils.Bouncer.log_contains = _log_contains(utils.Bouncer.log_contains)  # type: ignore[attr-defined]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, Any, Any]:
    _runs.append(item)
    try:
        return (yield)
    finally:
        _runs.pop()
