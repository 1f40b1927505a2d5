"""Finds the task queues and result backends that lead to the database of CACHE_URL.  It connects to nothing."""

from __future__ import annotations

import sys
from importlib import import_module
from operator import attrgetter
from typing import Any, Iterator
from urllib.parse import parse_qs, urlsplit

from .loaded_process import LoadedProcess

_POOL_HOLDERS = (
    ("Huey's storage", "huey.storage", "RedisStorage", "pool"),
    ("Dramatiq's broker", "dramatiq.brokers.redis", "RedisBroker", "client.connection_pool"),
    ("Dramatiq's result backend", "dramatiq.results.backends.redis", "RedisBackend", "client.connection_pool"),
    ("Taskiq's broker", "taskiq_redis.redis_broker", "BaseRedisBroker", "connection_pool"),
    ("Taskiq's result backend", "taskiq_redis.redis_backend", "RedisAsyncResultBackend", "redis_pool"),
)
"""A setting's name, the module and class of its objects, and their attribute with a pool of connections."""


def ask_queue_addresses(process: LoadedProcess) -> None:
    """Note those queues, and the variables that may have led them there."""
    if (cache := _locate_database(process.given.get("CACHE_URL", ""))) is None:
        return
    process.facts.cache_variables = [name for name, value in process.given.items() if _locate_database(value) == cache]
    for list_addresses in (_list_celery_addresses, _list_object_addresses, _list_django_addresses):
        for setting, address in list_addresses(process):
            if _locate_database(address) == cache and setting not in process.facts.queues_at_cache:
                process.facts.queues_at_cache.append(setting)


def _locate_database(address: Any) -> tuple[str, str] | None:
    """Return the port and the database of a Redis on this machine, from a URL or a client's arguments."""
    if isinstance(address, str):
        try:
            url = urlsplit(address.partition(";")[0])
            port = url.port
        except ValueError:
            return None
        if url.scheme != "redis":
            return None
        address = {"host": url.hostname, "port": port, "db": parse_qs(url.query).get("db", [url.path.strip("/")])[0]}
    if (address.get("host") or "localhost") not in ("localhost", "127.0.0.1") or address.get("path"):
        return None
    return str(address.get("port") or 6379), str(address.get("db") or 0)


def _list_celery_addresses(process: LoadedProcess) -> Iterator[tuple[str, Any]]:
    for app in process.find_instances("celery.app.base", "Celery"):
        if not app.conf.task_always_eager:
            brokers = app.conf.broker_write_url or ""
            yield "Celery's broker", brokers if isinstance(brokers, str) else brokers[0]
            yield "Celery's result backend", str(app.conf.result_backend)


def _list_object_addresses(process: LoadedProcess) -> Iterator[tuple[str, Any]]:
    queues = process.find_instances("rq", "Queue")
    if "django_rq" in sys.modules:
        queues = [import_module("django_rq").get_queue(name) for name in process.settings.get("RQ_QUEUES", ())]
    for queue in queues:
        if queue.is_async:
            yield from _list_pool_address("RQ's Redis", queue.connection.connection_pool)
    for arq in process.find_instances("arq.connections", "RedisSettings"):
        yield "arq's Redis", {"host": arq.host, "port": arq.port, "db": arq.database, "path": arq.unix_socket_path}
    for setting, module, class_name, attribute in _POOL_HOLDERS:
        for holder in process.find_instances(module, class_name):
            yield from _list_pool_address(setting, attrgetter(attribute)(holder))


def _list_pool_address(setting: str, pool: Any) -> Iterator[tuple[str, Any]]:
    """The pool of a Sentinel has no host, and does not mean localhost by that."""
    if pool.connection_class.__name__ == "Connection":
        yield setting, pool.connection_kwargs


def _list_django_addresses(process: LoadedProcess) -> Iterator[tuple[str, Any]]:
    for layer in process.settings.get("CHANNEL_LAYERS", {}).values():
        for host in layer.get("CONFIG", {}).get("hosts", ()) if "redis" in layer["BACKEND"] else ():
            # A pair of host and port has no password, so the cache refuses it.
            if isinstance(host, str):
                yield "CHANNEL_LAYERS", host
            elif isinstance(host, dict) and "sentinels" not in host:
                yield "CHANNEL_LAYERS", host.get("address", host)
    cluster = process.settings.get("Q_CLUSTER", {})
    if cluster.get("sync") or any(map(cluster.get, ("broker_class", "iron_mq", "sqs", "orm", "mongo"))):
        return
    if alias := cluster.get("django_redis"):
        client = import_module("django_redis").get_redis_connection(alias)
        yield from _list_pool_address("Q_CLUSTER", client.connection_pool)
    elif "redis" in cluster:
        yield "Q_CLUSTER", cluster["redis"]
