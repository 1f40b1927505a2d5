"""What several files of this directory need."""

from collections.abc import AsyncIterator, Generator, Iterator

import pytest
import pytest_asyncio

from chaos.no_apt import none_to_look_for
from tests.integration.live_cluster import FAILED, Live, Shared
from tests.integration.postgres_server import FLAVOURS, Machine, forget_what_was_made, need


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        item.stash[FAILED] = True
    return report


@pytest_asyncio.fixture(loop_scope="module")
async def here(shared: Shared, request: pytest.FixtureRequest) -> AsyncIterator[Live]:
    """One cluster for all tests of a file, whose `shared` it is: each finds it whole, and leaves it
    whole."""
    async with shared.lent_to(request.node) as cluster:
        yield cluster


@pytest.fixture(
    params=[pytest.param(each, marks=[] if each == "15" else pytest.mark.slow) for each in FLAVOURS]
)
async def machine(request: pytest.FixtureRequest) -> AsyncIterator[Machine]:
    """Room for PostgreSQL servers of each version that is installed."""
    need(request.param)
    async with Machine(request.param) as made:
        yield made


@pytest.fixture(scope="session", autouse=True)
def _nothing_is_kept() -> Iterator[None]:
    yield
    forget_what_was_made()


@pytest.fixture(scope="session", autouse=True)
def _apt_is_left_alone() -> Iterator[None]:
    with none_to_look_for():
        yield
