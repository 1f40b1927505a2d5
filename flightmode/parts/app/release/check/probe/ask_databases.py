"""Connects as the application does, and compares the server with the one behind Flightmode's DATABASE_URL."""

from __future__ import annotations

import asyncio
import linecache
import os
import re
import sys
from contextlib import closing, contextmanager
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Callable, Iterator, Tuple
from urllib.parse import unquote, urlsplit

from .facts import CLUSTER_URL_VARIABLE, READ_ONLY_OPTION, DatabaseFact
from .loaded_process import LoadedProcess, list_django_models

_IDENTIFY = "SELECT system_identifier::text FROM pg_catalog.pg_control_system()"
_CONNECT_S = 5
_DRIVERS = ("psycopg", "psycopg2", "asyncpg", "pg8000")
_DJANGO_BACKEND = "django.db.backends.postgresql"
_OTHER_BACKENDS = {"mysql": "mysql", "oracle": "oracle", "sqlite3": "sqlite", "spatialite": "sqlite"}

_Target = Tuple[str, str, bool, Callable[[], str]]
"""A connection: its setting, its database system, whether it is the main one, and a function that returns the
server's system identifier."""


def ask_databases(process: LoadedProcess) -> None:
    """Note where each connection leads.  Raises an error if the cluster itself does not answer."""
    facts = process.facts
    is_django = process.facts.framework == "django"
    facts.has_async_engine = bool(process.find_instances("sqlalchemy.ext.asyncio", "AsyncEngine"))
    drivers = _list_fitting_drivers(process)
    facts.missing_driver = "" if any(map(find_spec, drivers)) else drivers[0]
    engines = (
        variable.name for variable in facts.variables if re.fullmatch(r"\w*(DB|DATABASE|SQL)_?ENGINE", variable.name)
    )
    facts.engine_variables = {engine: _find_engine_word(process, engine) for engine in engines}
    targets = list(_list_django(process) if is_django else _list_engines(process))
    urls = list(_list_urls(process))
    facts.url_setting = urls[0][0] if len(urls) == 1 else ""
    if not targets and not is_django:
        targets = urls
        if process.sqlite_files or any("sqlite3" in names for names in process.list_own_modules().values()):
            targets = targets or [("the module sqlite3", "sqlite", False, str)]
        if not targets:
            facts.unasked.append("the database: the application sets up no known connection while it loads")
    facts.databases += [
        DatabaseFact(name, kind, "other", main) for name, kind, main, _ in targets if kind != "postgresql"
    ]
    targets = [target for target in targets if target[1] == "postgresql"]
    for fact in facts.databases if targets and not is_django else ():
        fact.is_main = False
    with _allow_writable_sessions():
        # [app.environment] may have given it the scheme of a driver.
        cluster_url = process.given.get(CLUSTER_URL_VARIABLE) or process.given.get("DATABASE_URL", "")
        cluster_id = _identify_url("postgresql:" + cluster_url.partition(":")[2]) if targets else ""
        for name, kind, is_main, identify in targets:
            try:
                facts.databases.append(
                    DatabaseFact(name, kind, "ours" if identify() == cluster_id else "other", is_main)
                )
            except Exception as error:
                facts.databases.append(DatabaseFact(name, kind, "fails", is_main, process.describe_error(error)))


@contextmanager
def _allow_writable_sessions() -> Iterator[None]:
    """With `target_session_attrs=read-write`, libpq refuses a read-only session.  The probe itself only reads."""
    options = os.environ.get("PGOPTIONS", "")
    os.environ["PGOPTIONS"] = options.replace(READ_ONLY_OPTION, "").strip()
    try:
        yield
    finally:
        os.environ["PGOPTIONS"] = options


def _find_engine_word(process: LoadedProcess, variable: str) -> str:
    """A module that reads the variable may compare it with a word of its own, or join it to Django's package."""
    sources = ("".join(linecache.getlines(names["__file__"])) for names in process.list_own_modules().values())
    source = "".join(text for text in sources if variable in text)
    if match := re.search(r"""(?:==|\bin|\bcase)[ (\[{]*["'](postgres(?:ql)?|pg|pg?sql)["']""", source):
        return match[1]
    return "postgresql" if re.search(r"django\.db\.backends\.\W", source) else _DJANGO_BACKEND


def _list_fitting_drivers(process: LoadedProcess) -> list[str]:
    if process.facts.framework == "django":
        return ["psycopg2", "psycopg"]
    if process.facts.has_async_engine:
        return ["asyncpg"]
    if "sqlalchemy" in sys.modules:
        # It tries only one, and version 2.1 has changed which.
        scheme = process.given["DATABASE_URL"].partition(":")[0]
        return [scheme.partition("+")[2] or import_module("sqlalchemy.dialects.postgresql").dialect.driver]
    return ["psycopg2", *_DRIVERS]


def _list_django(process: LoadedProcess) -> Iterator[_Target]:
    connections = import_module("django.db").connections
    for alias in connections:
        name = f'DATABASES["{alias}"]'
        engine = process.settings["DATABASES"][alias]["ENGINE"]
        if not str(engine).endswith(".dummy"):
            try:
                kind = connections[alias].vendor
            except Exception as error:
                process.facts.databases.append(_explain_backend_failure(process, name, str(engine), error))
                continue
            yield name, kind, alias == "default", partial(_identify_connection, connections[alias])
        elif list_django_models() and len(list(connections)) == 1:
            yield name, "no database", True, str


def _explain_backend_failure(process: LoadedProcess, setting: str, engine: str, error: Exception) -> DatabaseFact:
    """Return the fact for a backend that Django can't load."""
    is_main = setting == 'DATABASES["default"]'
    cause = error.__cause__
    lacking = (cause.name or "") if isinstance(cause, ModuleNotFoundError) else ""
    is_unknown = bool(lacking) and f"{engine}.base.".startswith(f"{lacking}.")
    if not is_unknown and (kind := _OTHER_BACKENDS.get(engine.rpartition(".")[2])):
        return DatabaseFact(setting, kind, "other", is_main)
    # For any import that fails in another's backend, Django only lists its own backends.
    shown = cause if cause is not None and "available database backend" in str(error) else error
    fact = DatabaseFact(setting, "", "fails", is_main, process.describe_error(shown), has_backend=False)
    if is_unknown and (engine.startswith("django.") or "." not in engine):
        fact.error = process.describe_error(error).partition(" or couldn't be imported")[0]
        for variable in process.facts.variables:
            value = os.environ.get(variable.name, "")
            prefix = engine[: -len(value)]
            if value and engine.endswith(value) and prefix[-1:] in ("", ".") and _DJANGO_BACKEND.startswith(prefix):
                fact.engine_variable = variable.name
                process.facts.engine_variables[variable.name] = _DJANGO_BACKEND[len(prefix) :]
                break
    return fact


def _list_engines(process: LoadedProcess) -> Iterator[_Target]:
    for engine in process.find_instances("sqlalchemy.engine", "Engine"):
        yield "SQLAlchemy's engine", engine.dialect.name, True, partial(_identify_engine, engine)
    for kind in ("Sqlite", "MySQL", "Postgresql"):
        for database in process.find_instances("peewee", f"{kind}Database"):
            if database.database:
                yield "peewee's database", kind.lower(), True, partial(_identify_connection, database)


def _list_urls(process: LoadedProcess) -> Iterator[_Target]:
    """Yield the addresses in the settings, for an application that connects later."""
    for name, value in {**process.constants, **process.settings}.items():
        match = re.match(r"(postgres|sqlite|mysql)[\w+]*://(.*)", value) if type(value) is str else None
        # A scheme alone is a prefix, from which the application makes its URL.
        is_address = match and (match[2].strip("/") or name.lower().endswith(("url", "uri", "dsn")))
        if match and is_address and "test" not in name.lower():
            kind = match[1].replace("postgres", "postgresql")
            # Each driver has its own options.
            identify = partial(_identify_url, f"postgresql://{match[2].partition('?')[0]}")
            yield name, kind, name in process.settings and "?" not in value, identify


def _identify_connection(connection: Any) -> str:
    with closing(connection):
        cursor = connection.cursor()
        cursor.execute(_IDENTIFY)
        return str(cursor.fetchone()[0])


def _identify_engine(engine: Any) -> str:
    def identify() -> str:
        return _identify_connection(engine.raw_connection())

    if not getattr(engine.dialect, "is_async", False):
        return identify()
    return str(asyncio.run(asyncio.wait_for(import_module("sqlalchemy.util").greenlet_spawn(identify), _CONNECT_S)))


def _identify_url(url: str) -> str:
    drivers = sorted(_DRIVERS, key=lambda name: name not in sys.modules)
    driver = import_module(next(filter(find_spec, drivers), "psycopg"))
    if driver.__name__ == "asyncpg":
        return asyncio.run(_identify_by_asyncpg(driver, url))
    if driver.__name__ == "pg8000":
        at = urlsplit(url)
        login = {"user": unquote(at.username or ""), "password": unquote(at.password or "")}
        return _identify_connection(
            driver.connect(host=at.hostname, port=at.port or 5432, database=at.path[1:], **login)
        )
    return _identify_connection(driver.connect(url))


async def _identify_by_asyncpg(driver: Any, url: str) -> str:
    connection = await driver.connect(url, timeout=_CONNECT_S)
    try:
        return str(await connection.fetchval(_IDENTIFY))
    finally:
        await connection.close()
