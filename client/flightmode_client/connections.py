"""Finds the connections and open transactions of a caller.  It imports no driver."""

import inspect
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from flightmode_client.errors import packages_of
from flightmode_client.keys import enclosed

_PSYCOPG_IN_TRANSACTION = ("INTRANS", "INERROR")


def connections_of(function: Callable[..., Any], args: Iterable[Any], kwargs: Mapping[str, Any]) -> list[Any]:
    """Return the connections and sessions that a call gets from outside.  Pools don't count.

    It looks at arguments, at the variables that the function names, and at their attributes that it
    names, as in `self.session`.  It runs no property, so a lazy object stays unloaded.
    """
    inner = inspect.unwrap(function)
    names = inner.__code__.co_names if inspect.isfunction(inner) else ()
    variables = getattr(inner, "__globals__", {})
    things = [*args, *kwargs.values(), *enclosed(inner).values()]
    things += [variables[name] for name in names if name in variables]
    if inspect.ismethod(function):
        things.append(function.__self__)
    things += [each for thing in things for each in _attributes(thing, names)]
    return [found for thing in things if (found := _as_connection(thing)) is not None]


def in_transaction(connections: Iterable[Any]) -> bool:
    """Return whether one of these, or a connection of Django in this thread, is in one."""
    return any(map(_is_in_transaction, connections)) or any(
        each.in_atomic_block or (each.connection is not None and not each.autocommit) for each in _of_django()
    )


def close_django(*, only_failed: bool) -> None:
    """Close this thread's connections of Django, except those in a transaction.

    Django would keep a broken connection until the request ends.  Then it would test it with a
    query, which the proxy holds again.
    """
    for each in _of_django():
        if not each.in_atomic_block and (not only_failed or (each.errors_occurred and each.autocommit)):
            each.close()


def _of_django() -> list[Any]:
    db, conf = sys.modules.get("django.db"), sys.modules.get("django.conf")
    if db is None or conf is None or not conf.settings.configured:
        return []
    return list(db.connections.all(initialized_only=True))


def _attributes(thing: object, names: Iterable[str]) -> Iterator[object]:
    try:
        attributes = object.__getattribute__(thing, "__dict__")
    except AttributeError:
        return
    yield from (attributes[name] for name in names if name in attributes)


def _as_connection(thing: Any) -> Any:
    packages, kind = packages_of(thing), type(thing)
    if "sqlalchemy" in packages and hasattr(kind, "query_property"):
        # A scoped_session stands for the session of this thread.
        return thing() if thing.registry.has() else None
    if "psycopg" in packages and hasattr(kind, "fetchone"):
        return thing.connection
    marks = {"psycopg": "commit", "asyncpg": "is_in_transaction", "sqlalchemy": "in_transaction"}
    return thing if any(hasattr(kind, marks[each]) for each in packages & marks.keys()) else None


def _is_in_transaction(connection: Any) -> bool:
    packages = packages_of(connection)
    if "psycopg" in packages:
        return connection.info.transaction_status.name in _PSYCOPG_IN_TRANSACTION
    if "asyncpg" in packages:
        return bool(connection.is_in_transaction())
    return bool(connection.in_transaction())
