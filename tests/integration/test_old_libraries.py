"""The manual's queue and cache libraries, in old versions, through the relay to a real Redis with the rights that ship.

A library may swallow a refusal.  So the server's ACL LOG judges too.
"""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
import redis

from flightmode.model.app.cache import APP, QUEUE, QUEUE_DATABASE
from flightmode.parts.cache.provision.credentials import account_password
from tests.integration.cache_server import CacheServer, RelayedCache, run_cache_server, run_relayed_cache
from tests.integration.old_libraries_setup import OLD_PYTHON, PROGRAMS, install_old_libraries, install_pins
from tests.integration.server_dirs import room
from tests.wait import until_blocking

pytestmark = pytest.mark.integration

WORKERS = {
    "celery": [
        "celery -A with_celery worker -c 1",
        "celery -A with_celery beat -S redbeat.RedBeatScheduler --max-interval 1",
    ],
    "rq": ["rq.cli worker --with-scheduler"],
    "arq": ["arq with_arq.settings"],
    "saq": ["saq with_saq.settings"],
    "dramatiq": ["dramatiq with_dramatiq -p 1 -t 1"],
    "huey": ["huey.bin.huey_consumer with_huey.huey"],
    "django_q": ["django qcluster"],
    "django_caches": [],
}


@pytest.fixture
def server() -> Iterator[CacheServer]:
    with room("fm-cache-") as home, run_cache_server(home) as made:
        yield made


@pytest.fixture
def cache() -> Iterator[RelayedCache]:
    with room("fm-cache-") as home, run_relayed_cache(home) as made:
        yield made


@contextmanager
def run_module(command: str, home: Path, variables: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    """With -S, it can't import the tests' newer packages."""
    argv = [OLD_PYTHON, "-S", "-m", *command.split()]
    with subprocess.Popen(argv, cwd=home, env=variables, start_new_session=True) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("case", [*WORKERS, "rq==1.16.2", "rq==2.6.0"])
def test_an_old_library_does_its_work_and_is_refused_nothing(cache: RelayedCache, tmp_path: Path, case: str) -> None:
    name = case.partition("==")[0]
    paths = [] if case == name else [install_pins([case])]
    paths += [install_old_libraries(), PROGRAMS]
    user, database = (QUEUE, QUEUE_DATABASE) if WORKERS[name] else (APP, 0)
    url = f"redis://{user}:{account_password(cache.home, APP)}@127.0.0.1:{cache.config.cache.port}/{database}"
    variables = {"URL": url, "RQ_REDIS_URL": url, "PYTHONPATH": os.pathsep.join(map(str, paths))}
    if name == "django_q":
        variables["DJANGO_SETTINGS_MODULE"] = "with_django_q"
    with cache.connect_directly("ams") as admin, ExitStack() as stack:
        commands = (f"with_{name}", *WORKERS[name])
        client, *workers = (stack.enter_context(run_module(each, tmp_path, variables)) for each in commands)

        def has_ended() -> bool:
            is_done = client.poll() == 0 and (tmp_path / "done").exists()
            return is_done or any(each.poll() for each in (client, *workers)) or bool(admin.acl_log())

        until_blocking(has_ended, "the task is done", 120)
        assert admin.acl_log() == []
        assert [each.poll() for each in (client, *workers)] == [0, *(None for _ in workers)]


def test_the_application_may_look_but_can_t_steer_or_read_a_password(server: CacheServer) -> None:
    harmless = {"client|list", "role", "lastsave", "module|list", "slowlog|len"}
    dangerous = ("CONFIG GET masterauth", "SLOWLOG GET", "MONITOR", "ACL LIST", "CLIENT KILL ID 1", "CLIENT PAUSE 1")
    for user in (APP, QUEUE):
        with server.connect() as client:
            client.auth(account_password(server.home, APP), user)
            for command in harmless:
                client.execute_command(*command.split("|"))
            for command in dangerous:
                with pytest.raises(redis.exceptions.NoPermissionError):
                    client.execute_command(*command.split())
