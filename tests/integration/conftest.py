"""Fixtures that several files of this directory use."""

from collections.abc import AsyncIterator, Generator, Iterator

import pytest
import pytest_asyncio

from bench.harness.scratch import in_memory
from chaos.no_apt import none_to_look_for
from flightmode.demo.lab.cleanup_record import PARENT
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
    """Lend the file's `shared` cluster to a test, which must leave it healthy for the next one."""
    async with shared.lent_to(request.node) as cluster:
        yield cluster


@pytest.fixture(params=[pytest.param(each, marks=[] if each == "15" else pytest.mark.slow) for each in FLAVOURS])
async def machine(request: pytest.FixtureRequest) -> AsyncIterator[Machine]:
    """Yield a `Machine` for PostgreSQL servers, once for each installed version."""
    need(request.param)
    async with Machine(request.param) as made:
        yield made


@pytest.fixture(scope="module", autouse=True)
def _clusters_are_in_memory(request: pytest.FixtureRequest) -> Iterator[None]:
    """Keep the test clusters in memory, if there is enough of it.

    On the machine's disk, other programs would delay etcd, and nodes would warn of low space.
    Chaos and the demo keep the disk, because they run as their users run them.
    """
    with pytest.MonkeyPatch.context() as patch:
        memory = in_memory()
        if memory is not None and request.path.name not in ("test_chaos.py", "test_demo.py"):
            patch.setenv(PARENT, str(memory))
        yield


@pytest.fixture(scope="session", autouse=True)
def _nothing_is_kept() -> Iterator[None]:
    yield
    forget_what_was_made()


@pytest.fixture(scope="session", autouse=True)
def _apt_is_left_alone() -> Iterator[None]:
    with none_to_look_for():
        yield
