"""Carries out one request of `flightmode import` on the primary.  One runs at a time."""

import asyncio
import fcntl
import json
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import psycopg

from flightmode.errors import FlightmodeError, ImportFailed, ImportOpen, NotFollowing, RequestWrong
from flightmode.operations.local.progress import Report
from flightmode.parts.imports.operations import copy, follow
from flightmode.parts.imports.operations.steps import Steps
from flightmode.parts.imports.postgres.connections import reason
from flightmode.parts.imports.postgres.facts import Request
from flightmode.parts.imports.postgres.target import Record, Target
from flightmode.pki import write_private
from flightmode.postgres.settings import PostgresConfig

_STOP_S: Final = 120.0
_POLL_S: Final = 0.2


class Lock:
    """The file that a running import holds.  It names the process and the database."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @contextmanager
    def held(self, database: str | None) -> Iterator[None]:
        """Hold the lock.  Raises ImportOpen."""
        with self._path.open("a") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise ImportOpen("another import is running on the primary") from None
            file.truncate(0)
            print(json.dumps([os.getpid(), database]), file=file, flush=True)
            try:
                yield
            finally:
                file.truncate(0)

    def holder(self) -> tuple[int, str] | None:
        """Return the process and the database of the running import, if there is one."""
        with self._path.open("a+") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                file.seek(0)
                if text := file.read():
                    pid, database = json.loads(text)
                    return pid, database
        return None


async def perform(config: PostgresConfig, request: Request, report: Report) -> dict[str, Any]:
    """Carry out the request, and return its result.  Raises FlightmodeError."""
    steps = Steps(Target(config), report, request.jobs)
    lock, last = Lock(config.log.with_name("import.lock")), config.log.with_name("import.json")
    with _translated():
        if request.action == "plan":
            return (await copy.make_plan(steps, request)).as_json()
        if request.action == "status":
            found = await _status(steps, lock, request.database)
            return {
                "imports": found,
                "last": json.loads(last.read_text()) if last.exists() else None,
            }
        if request.action == "abort":
            with _remembered(last):
                return await _abort(steps, lock, request)
        if request.action == "import":
            with lock.held(request.database), _remembered(last) as result:
                result.update(await copy.run_import(steps, request))
                return result
        if (record := _chosen(await steps.target.records(), request.database)) is None:
            raise NotFollowing("no import follows a source, so there is nothing to finish")
        with lock.held(record.database), _remembered(last) as result:
            result.update(await follow.finish(steps, record))
            return result


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except psycopg.Error as error:
        raise ImportFailed(f"the import stopped: {reason(error)}") from None
    except OSError as error:
        raise ImportFailed(f"the import stopped: {error}") from None


@contextmanager
def _remembered(path: Path) -> Iterator[dict[str, Any]]:
    """Keep the outcome for an operator whose connection has dropped.  The block adds its result."""
    outcome, result = "succeeded", dict[str, Any]()
    try:
        with _translated():
            yield result
    except BaseException as error:
        outcome = f"failed: {error}" if isinstance(error, FlightmodeError) else "was interrupted"
        raise
    finally:
        rest = {key: result.get(key, []) for key in ("differing_views", "differing_others")}
        write_private(path, json.dumps({"wall_s": time.time(), "outcome": outcome} | rest))


def _chosen(records: list[Record], database: str | None) -> Record | None:
    found = [each for each in records if database in (None, each.database)]
    if len(found) > 1:
        names = ", ".join(each.database for each in found)
        text = f"several imports are open: name one with --database; choose from: {names}"
        raise RequestWrong(text, hint="flightmode import --status")
    return found[0] if found else None


async def _status(steps: Steps, lock: Lock, database: str | None) -> list[dict[str, Any]]:
    _, running = lock.holder() or (0, None)
    return [
        await follow.describe(steps, each, is_running=each.database == running)
        for each in await steps.target.records()
        if database in (None, each.database)
    ]


async def _abort(steps: Steps, lock: Lock, request: Request) -> dict[str, Any]:
    """Stop the import if it runs, and remove what it has left."""
    record = _chosen(await steps.target.records(), request.database)
    holder = lock.holder()
    if record and holder and holder[1] == record.database:
        steps.report("stopping the running import")
        with suppress(ProcessLookupError):
            os.kill(holder[0], signal.SIGTERM)
        until_s = time.monotonic() + _STOP_S
        while lock.holder() == holder and time.monotonic() < until_s:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)
    with lock.held(record.database if record else None):
        steps.delete_dump()
        if record is None:
            return {"state": "none"}
        record = _chosen(await steps.target.records(), record.database) or record
        await steps.remove(record, without_source=request.without_source)
    state = "cleaned" if record.phase == "done" else "aborted"
    return {"state": state, "source": record.source, "database": record.database}
