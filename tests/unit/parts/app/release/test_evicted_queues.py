"""Tests the finding for a task queue at CACHE_URL, with the real libraries' objects."""

from pathlib import Path

import celery  # type: ignore[import-untyped]
import pytest
import redis
import rq

from flightmode.config import parse_config
from flightmode.parts.app.release.check.check_release import describe_setup
from flightmode.parts.app.release.check.probe.ask_queue_addresses import ask_queue_addresses
from flightmode.parts.app.release.check.probe.facts import ReleaseProbeRequest
from flightmode.parts.app.release.check.probe.loaded_process import LoadedProcess, find_class
from flightmode.parts.app.release.check.rules.release_findings import judge_release
from tests.unit.parts.app.deploy.two_machines import WITHOUT_ENTRY

CACHE_URL = "redis://:hunter2@127.0.0.1:6390/0"
QUEUE_URL = "redis://queue:hunter2@127.0.0.1:6390/15"


class Application(LoadedProcess):
    """Has only the objects that it is given, and none of other tests."""

    def __init__(self, home: Path, *objects: object, **variables: str) -> None:
        request = ReleaseProbeRequest("serve", [], str(home / "archive"), "salt", False, 120)
        given = {"VIRTUAL_ENV": f"{home}/.venv", "PWD": str(home), "CACHE_URL": CACHE_URL, "QUEUE_URL": QUEUE_URL}
        super().__init__(request, given | variables)
        self.objects = objects

    def find_instances(self, module: str, name: str) -> list[object]:
        return [instance for instance in self.objects if isinstance(instance, find_class(module, name) or ())]

    def list_definite_findings(self, more_toml: str = "") -> list[str]:
        ask_queue_addresses(self)
        assert "hunter2" not in repr(self.facts)
        config = parse_config(f"{WITHOUT_ENTRY}[cache]\nmemory_mb = 64\n{more_toml}", name="it")
        return [str(finding) for finding in judge_release([self.facts], describe_setup(config)) if finding.is_sure]


def make_celery(**settings: object) -> object:
    return celery.Celery("shop", set_as_current=False, fixups=[], changes=settings)


@pytest.mark.parametrize(
    ("url", "is_evicted"),
    [
        (CACHE_URL, True),
        ("redis://:hunter2@localhost:6390", True),
        ("redis://queue:hunter2@127.0.0.1:6390/0?socket_timeout=5", True),
        (QUEUE_URL, False),
        ("redis://:hunter2@127.0.0.1:6390/1", False),
        ("redis://:hunter2@127.0.0.1:6390?db=1", False),
        ("redis://:hunter2@127.0.0.1:6391/0", False),
        ("redis://:hunter2@redis.invalid:6390/0", False),
    ],
)
def test_the_address_decides(tmp_path: Path, url: str, is_evicted: bool) -> None:
    queue = rq.Queue(connection=redis.Redis.from_url(url))
    application = Application(tmp_path, make_celery(broker_url=url, result_backend=url), queue)
    application.settings = {
        "CHANNEL_LAYERS": {"default": {"BACKEND": "channels_redis.Layer", "CONFIG": {"hosts": [{"address": url}]}}},
        "Q_CLUSTER": {"redis": url},
    }
    settings = [finding.partition(" is in the database")[0] for finding in application.list_definite_findings()]
    evicted = ["Celery's broker", "Celery's result backend", "RQ's Redis", "CHANNEL_LAYERS", "Q_CLUSTER"]
    assert settings == (evicted if is_evicted else [])


@pytest.mark.parametrize(
    ("more_toml", "count"),
    [
        ('eviction = "volatile-lru"', 1),
        ('eviction = "noeviction"', 0),
        ('[app.environment]\nREDIS_URL = "{cache.url}"', 0),
    ],
)
def test_it_is_a_finding_only_while_the_cache_evicts(tmp_path: Path, more_toml: str, count: int) -> None:
    application = Application(tmp_path, make_celery(broker_url=QUEUE_URL, result_backend=CACHE_URL))
    findings = application.list_definite_findings(more_toml)
    assert ['result_backend = os.environ["QUEUE_URL"]' in finding for finding in findings] == [True] * count


def test_a_cache_and_tasks_that_run_at_once_may_use_the_address(tmp_path: Path) -> None:
    client = redis.Redis.from_url(CACHE_URL)
    eager = make_celery(result_backend=CACHE_URL, task_always_eager=True)
    application = Application(tmp_path, client.connection_pool, eager, rq.Queue(connection=client, is_async=False))
    assert application.list_definite_findings() == []


def test_the_remedy_names_a_variable_that_celery_prefers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CELERY_RESULT_BACKEND", CACHE_URL)
    application = Application(tmp_path, make_celery(result_backend=QUEUE_URL), CELERY_RESULT_BACKEND=CACHE_URL)
    (finding,) = application.list_definite_findings()
    assert '[app.environment] CELERY_RESULT_BACKEND = "{queue.url}"' in finding
