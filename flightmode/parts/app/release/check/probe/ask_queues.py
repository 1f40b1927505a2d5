"""Finds the application's task queues, and calls its brokers and caches."""

from __future__ import annotations

import os
import shlex
import socket
import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Literal
from urllib.parse import urlsplit

from .ask_loopback import note_if_cut_off
from .facts import QueueFact, ServiceFact
from .loaded_process import LoadedProcess, find_class

_CONNECT_S = 2
_DJANGO_WORKERS = {
    "django_q": ("django-q", "qcluster"),
    "huey.contrib.djhuey": ("huey", "run_huey"),
    "django_dramatiq": ("dramatiq", "rundramatiq"),
    "background_task": ("django-background-tasks", "process_tasks"),
    "procrastinate.contrib.django": ("procrastinate", "procrastinate worker"),
    "django_tasks.backends.database": ("django-tasks", "db_worker"),
    "django_tasks_db": ("django-tasks", "db_worker"),
}
_OTHER_WORKERS = (
    ("huey", "huey.api", "Huey", "huey_consumer {module}.{name}"),
    ("dramatiq", "dramatiq", "Actor", "dramatiq {module}"),
    ("procrastinate", "procrastinate", "App", "procrastinate --app {module}.{name} worker"),
    ("taskiq", "taskiq", "AsyncBroker", "taskiq worker {module}:{name}"),
    ("arq", "arq.connections", "RedisSettings", "arq {module}.WorkerSettings"),
)


def ask_queues(process: LoadedProcess) -> None:
    """Note each queue that needs a worker, and each server that does not answer."""
    calls = _ServiceCalls(process)
    process.facts.has_redis = find_spec("redis") is not None
    _ask_celery(process, calls)
    _ask_rq(process, calls)
    _find_other_queues(process)
    if process.facts.framework == "django":
        _ask_django_caches(process, calls)
    for module in ("redis", "redis.asyncio", "valkey"):
        for pool in process.find_instances(module, "ConnectionPool"):
            calls.call_pool("a Redis client", "queue", pool, is_needed=False)


class _ServiceCalls:
    """Calls each address once."""

    def __init__(self, process: LoadedProcess) -> None:
        self._process = process
        self._called: list[dict[str, Any]] = []

    def call_url(self, setting: str, role: Literal["cache", "queue"], url: str, *, is_needed: bool) -> None:
        url = url.partition(";")[0]
        at = urlsplit(url)
        if at.scheme == "redis":
            self.call_pool(setting, role, import_module("redis").ConnectionPool.from_url(url), is_needed=is_needed)
        elif port := {"amqp": 5672, "pyamqp": 5672, "amqps": 5671, "rediss": 6379, "memcached": 11211}.get(at.scheme):
            self._call(setting, role, {"host": at.hostname or "localhost", "port": at.port or port}, is_needed)

    def call_pool(self, setting: str, role: Literal["cache", "queue"], pool: Any, *, is_needed: bool) -> None:
        given = pool.connection_kwargs
        kind = pool.connection_class.__name__
        address = {"host": given.get("host", "localhost"), "port": int(given.get("port", 6379))}
        if kind == "Connection":
            address.update({key: given[key] for key in ("username", "password") if given.get(key)})
            address["db"] = int(given.get("db") or 0)
        if kind in ("Connection", "SSLConnection"):
            self._call(setting, role, address, is_needed)
        else:
            self._process.facts.unasked.append(f"{setting}: it uses a {kind}")

    def _call(self, setting: str, role: Literal["cache", "queue"], address: dict[str, Any], is_needed: bool) -> None:
        if address in self._called or address["host"].endswith(".invalid"):
            return
        self._called.append(address)
        try:
            socket.create_connection((address["host"], address["port"]), _CONNECT_S).close()
            if "db" in address:
                client = find_class("redis", "Redis") or find_class("valkey", "Valkey")
                client(socket_timeout=_CONNECT_S, **address).ping()
        except Exception as error:
            ours = [urlsplit(self._process.given.get(name, "")) for name in ("CACHE_URL", "QUEUE_URL")]
            is_ours = (address["port"], address.get("password")) in [(url.port, url.password) for url in ours]
            # A name without a dot is that of a container.  A server elsewhere may be down only for now.
            is_local = "." not in address["host"] or address["host"].startswith("127.")
            text = f"port {address['port']}: {self._process.describe_error(error)}"
            is_wrong = is_local and not is_ours
            self._process.facts.services.append(ServiceFact(setting, role, text, is_needed and is_wrong, is_wrong))
        else:
            note_if_cut_off(self._process, setting, address["host"], address["port"], is_needed=is_needed)


def _find_global(process: LoadedProcess, wanted: object) -> tuple[str, str]:
    modules = process.list_own_modules().items()
    places = ((module, name) for module, names in modules for name, value in names.items() if value is wanted)
    return next(places, ("MODULE", "NAME"))


def _enter_import_root(process: LoadedProcess, module: str) -> str:
    """Return the `cd` after which a worker can import the module, or nothing."""
    top = module.partition(".")[0]
    roots = (root for root in sys.path if os.path.isdir(f"{root}/{top}") or os.path.exists(f"{root}/{top}.py"))
    path = process.shorten_path(next(roots, "."))
    return "" if path == "." else f"cd {shlex.quote(path)} && "


def _ask_celery(process: LoadedProcess, calls: _ServiceCalls) -> None:
    for app in process.find_instances("celery.app.base", "Celery"):
        if app is find_class("celery._state", "default_app") and app.main == "default":
            continue
        if app.conf.task_always_eager:
            continue
        module, name = _find_global(process, app)
        celery = f"{_enter_import_root(process, module)}celery --app {module}:{name}"
        is_used = bool(app.conf.broker_url) or any(not task.startswith("celery.") for task in app.tasks)
        names = _list_celery_queues(app)
        usual = [getattr(queue, "name", queue) for queue in app.conf.task_queues or [app.conf.task_default_queue]]
        option = "" if {*names} <= {*usual} else f" --queues {shlex.quote(','.join(sorted({*names, *usual})))}"
        command = f"{celery} worker --concurrency 2{option}"
        process.facts.queues.append(QueueFact("celery", command, is_used, names, usual))
        if app.conf.beat_schedule:
            process.facts.queues.append(QueueFact("beat", f"{celery} beat", False))
        calls.call_url("Celery's broker", "queue", str(app.conf.broker_url or "amqp://"), is_needed=is_used)
        calls.call_url("Celery's result backend", "queue", str(app.conf.result_backend), is_needed=is_used)


def _list_celery_queues(app: Any) -> list[str]:
    routers = app.conf.task_routes if isinstance(app.conf.task_routes, (list, tuple)) else [app.conf.task_routes]
    routes = [route for router in routers if isinstance(router, (dict, list, tuple)) for route in dict(router).values()]
    routes += (entry.get("options") for entry in (app.conf.beat_schedule or {}).values())
    names = [route.get("queue") if isinstance(route, dict) else route for route in routes]
    names += [app.conf.task_default_queue, *(getattr(task, "queue", None) for task in app.tasks.values())]
    return sorted({name for name in names if isinstance(name, str)})


def _name_manage_py(process: LoadedProcess) -> str:
    return f"{_enter_import_root(process, 'manage')}python manage.py"


def _ask_rq(process: LoadedProcess, calls: _ServiceCalls) -> None:
    queues = process.find_instances("rq", "Queue")
    command = "rq worker --url $QUEUE_URL"
    usual = ["default"]
    if "django_rq" in sys.modules:
        queues = [import_module("django_rq").get_queue(name) for name in process.settings.get("RQ_QUEUES", ())]
        command = f"{_name_manage_py(process)} rqworker"
        if import_module("django.core.management").get_commands().get("rqworker") != "django_rq":
            # The project's own command chooses the queues.
            usual = [queue.name for queue in queues]
    if names := sorted({queue.name for queue in queues if queue.is_async}):
        process.facts.queues.append(QueueFact("rq", f"{command} {shlex.join(names)}", True, names, usual))
    elif "rq" in sys.modules and not queues:
        process.facts.queues.append(QueueFact("rq", command, False))
    for queue in queues:
        calls.call_pool("RQ's Redis", "queue", queue.connection.connection_pool, is_needed=True)


def _find_other_queues(process: LoadedProcess) -> None:
    workers = {}
    for library, home, kind, command in _OTHER_WORKERS:
        for instance in process.find_instances(home, kind)[:1]:
            module, name = _find_global(process, instance)
            workers[library] = QueueFact(
                library, command.format(module=module, name=name), library in ("huey", "dramatiq")
            )
    for app, (library, command) in _DJANGO_WORKERS.items():
        if any(f"{installed}.".startswith(f"{app}.") for installed in process.settings.get("INSTALLED_APPS", ())):
            is_used = library != "django-tasks" or "Database" in str(process.settings.get("TASKS"))
            workers[library] = QueueFact(library, f"{_name_manage_py(process)} {command}", is_used)
    if any(huey.immediate for huey in process.find_instances("huey.api", "Huey")):
        workers.pop("huey")
    process.facts.has_sqlite_queue = "huey" in workers and bool(process.find_instances("huey.storage", "SqliteStorage"))
    if process.settings.get("Q_CLUSTER", {}).get("sync"):
        workers.pop("django-q", None)
    process.facts.queues += workers.values()


def _ask_django_caches(process: LoadedProcess, calls: _ServiceCalls) -> None:
    caches = import_module("django.core.cache").caches
    for alias, given in process.settings["CACHES"].items():
        name = f'CACHES["{alias}"]'
        backend = given["BACKEND"]
        if backend.startswith(("django_redis.", "django.core.cache.backends.redis.")):
            cache = caches[alias]
            pool = (cache.client if hasattr(cache, "client") else cache._cache).get_client(write=True).connection_pool
            calls.call_pool(name, "cache", pool, is_needed=not getattr(cache, "_ignore_exceptions", False))
        elif ".memcached." in backend and "/" not in caches[alias]._servers[0]:
            calls.call_url(name, "cache", f"memcached://{caches[alias]._servers[0]}", is_needed=False)
    for layer in process.settings.get("CHANNEL_LAYERS", {}).values():
        process.facts.has_memory_channels |= "InMemory" in layer["BACKEND"]
        for host in layer.get("CONFIG", {}).get("hosts", ["redis://"]) if "redis" in layer["BACKEND"] else ():
            if isinstance(host, dict):
                host = "" if "password" in host else host.get("address", "")
            url = host if isinstance(host, str) else f"redis://{host[0]}:{host[1]}"
            calls.call_url("CHANNEL_LAYERS", "queue", url, is_needed=True)
