"""Keeps the hosts' logs when a test fails that got its hosts from a fixture.

A fixture does not see its test's exception.  `machines.booted` covers the other stories.
"""

from collections.abc import Generator

import pytest

from hosts.lab import Hosts
from hosts.logs import keep_logs


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    try:
        return (yield)
    except BaseException as failure:
        for each in getattr(item, "funcargs", {}).values():
            if isinstance(each, Hosts):
                failure.add_note(f"the hosts' logs are in {keep_logs(each.machines.values())}")
        raise
