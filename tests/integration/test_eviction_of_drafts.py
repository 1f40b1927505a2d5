"""A full cache behind the variables that `init` drafts, or that an earlier `init` has written.  Redis is real."""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import celery
import pytest
import redis
import rq

from bench.harness.ports import free_port
from flightmode.daemon.cache_evictor import log_in_to_own_server
from flightmode.model.app.app_environment_placeholders import fill_placeholders
from flightmode.model.app.cache import APP, EVICTION, NODE, QUEUE_DATABASE
from flightmode.parts.app.project.draft.describe_project import describe_project
from flightmode.parts.app.project.init_options import build_app_tables
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.parts.cache.eviction import evict_keys
from flightmode.parts.cache.provision.credentials import account_password
from tests.integration.cache_server import CacheServer, run_cache_server
from tests.integration.server_dirs import room
from tests.unit.parts.app.project.draft.shapes import DJANGO

pytestmark = pytest.mark.integration

SETTINGS = "site_/settings.py"
HOUR_S = 3600
ADDRESSES = {"CACHE_URL": "redis://cache:6379/0", "QUEUE_URL": f"redis://cache:6379/{QUEUE_DATABASE}"}
CACHES = 'CACHES = {"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": %s}}\n'


def draft_settings(code: str, requirements: str) -> tuple[str, dict[str, str]]:
    """Return the lines that `init` adds to [cache] for a Django project, and its variables for Redis."""
    files = DJANGO | {SETTINGS: f"{DJANGO[SETTINGS]}\n{code}", "requirements.txt": f"django\n{requirements}"}
    project = ProjectFiles({path: text.encode() for path, text in files.items()}, ".")
    tables = build_app_tables(describe_project(project, ()), Path("/shop"), Path("/shop/cluster"))
    lines = "".join(f"{key} = {json.dumps(value)}\n" for key, value in tables["cache"].items() if key != "memory_mb")
    return lines, {name: text for name, text in tables["app"]["environment"].items() if "REDIS" in name}


@contextmanager
def run_site(cache_lines: str, environment: Mapping[str, str]) -> Iterator[tuple[CacheServer, redis.Redis]]:
    """Yield the server, and a client of the database that REDIS_URL names.  Without one, clients use number 0."""
    variables = "".join(f'{name} = "{text}"\n' for name, text in environment.items())
    app = f'[databases.app]\n[app]\ncommand = "serve"\ncheck_path = "/"\n[app.environment]\n{variables}'
    url = fill_placeholders(environment, ADDRESSES).get("REDIS_URL", "/0")
    with (
        room("fm-cache-") as home,
        run_cache_server(home, cache_lines + app) as server,
        server.connect(int(urlsplit(url).path[1:] or 0)) as client,
    ):
        yield server, client


def write_lasting_data(client: redis.Redis) -> None:
    client.mset({f"cart:{number}": "x" for number in range(100)})
    client.zadd("asgi:group:chat", {"specific.a!b": 1})
    client.expire("asgi:group:chat", 24 * HOUR_S)


def evict_all_that_may_go(server: CacheServer) -> None:
    policy = (server.home / EVICTION).read_text().strip()
    with server.connect(account=NODE) as admin, log_in_to_own_server(server.home) as connection:
        admin.config_set("maxmemory", "1")
        # A round samples keys, and may miss some.
        for _ in range(20):
            evict_keys(connection, policy)


@pytest.mark.parametrize(
    ("code", "requirements"),
    [
        ('REDIS_URL = env("REDIS_URL")', "redis"),
        ('REDIS_URL = env("REDIS_URL")\n' + CACHES % "REDIS_URL", "celery\nchannels-redis"),
        ('CHANNEL_HOSTS = [env("REDIS_URL")]\n' + CACHES % 'env("REDIS_URL")', "channels-redis"),
        ('REDIS = (env("REDIS_HOST"), env("REDIS_PORT"))', "channels-redis"),
    ],
    ids=["alone", "for everything", "read twice", "host and port"],
)
def test_nothing_behind_a_drafted_general_variable_is_evicted(code: str, requirements: str) -> None:
    with run_site(*draft_settings(code, requirements)) as (server, client):
        write_lasting_data(client)
        client.set("password-reset:ada", "x", ex=HOUR_S)
        evict_all_that_may_go(server)
        assert client.dbsize() == 102


@pytest.mark.parametrize(
    ("address", "suffix"),
    [
        ('f"{REDIS_URL}/1"', "/1"),
        ('REDIS_URL + "/0"', "/0"),
        ("""f"{env('REDIS_URL', default='redis://localhost')}/2\"""", "/2"),
    ],
)
def test_code_that_appends_a_database_number_gets_that_database(address: str, suffix: str) -> None:
    cache_lines, environment = draft_settings(f'REDIS_URL = env("REDIS_URL")\nCARTS = {address}', "redis")
    url = fill_placeholders(environment, ADDRESSES)["REDIS_URL"] + suffix
    database = redis.connection.parse_url(url)["db"]
    assert database == int(suffix[1:])
    with run_site(cache_lines, environment) as (server, _), server.connect(database) as client:
        write_lasting_data(client)
        evict_all_that_may_go(server)
        assert client.dbsize() == 101


def test_a_variable_that_only_the_cache_reads_loses_only_values_with_an_expiry() -> None:
    with run_site(*draft_settings(CACHES % 'env("REDIS_URL")', "django-redis")) as (server, client):
        write_lasting_data(client)
        client.set(":1:page", "x", ex=300)
        evict_all_that_may_go(server)
        assert (client.exists(":1:page"), client.dbsize()) == (0, 101)


def test_a_cache_at_its_own_address_is_evicted_beside_a_general_variable() -> None:
    code = 'REDIS_URL = env("REDIS_URL")\n' + CACHES % 'env("CACHE_URL")'
    with run_site(*draft_settings(code, "django-redis")) as (server, client), server.connect() as cache:
        write_lasting_data(client)
        cache.set(":1:page", "x")
        evict_all_that_may_go(server)
        assert (cache.dbsize(), client.dbsize()) == (0, 101)


@pytest.mark.parametrize(("cache_lines", "left"), [("", 101), ('eviction = "allkeys-lru"\n', 1)])
def test_the_draft_of_an_earlier_release_keeps_its_data_until_the_file_asks_for_eviction(
    cache_lines: str, left: int
) -> None:
    with run_site(cache_lines, {"REDIS_URL": "{cache.url}"}) as (server, client):
        write_lasting_data(client)
        evict_all_that_may_go(server)
        assert client.dbsize() == left


@pytest.mark.slow
@pytest.mark.parametrize("placeholder", ["{queue.url}", "{cache.url}"])
def test_celery_and_rq_keep_tasks_and_results_under_any_names(placeholder: str) -> None:
    with run_site("", {"REDIS_URL": placeholder}) as (server, client), server.connect(account=NODE) as admin:
        # This port takes the place of the local address.
        port = free_port()
        admin.config_set("port", port)
        url = f"redis://:{account_password(server.home, APP)}@127.0.0.1:{port}/{client.client_info()['db']}"
        with celery.Celery(broker=url, backend=url, set_as_current=False) as tasks:
            tasks.conf.broker_transport_options = {"global_keyprefix": "shop:", "unacked_key": "held"}
            tasks.send_task("mail", ignore_result=True)
            tasks.backend.store_result("invoice", 42, "SUCCESS")
        rq.Queue(connection=client).enqueue("os.getpid", ttl=HOUR_S)
        keys = set(client.keys())
        assert keys >= {b"shop:celery", b"celery-task-meta-invoice", b"rq:queue:default"}
        evict_all_that_may_go(server)
        assert set(client.keys()) == keys
