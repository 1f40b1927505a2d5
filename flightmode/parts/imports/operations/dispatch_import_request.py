"""Carries out one request of `flightmode import` on the primary.  One runs at a time."""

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
from flightmode.operations.local.progress_events import Report
from flightmode.parts.imports.operations import live_import_cutover, snapshot_import
from flightmode.parts.imports.operations.steps import ImportSteps
from flightmode.parts.imports.postgres.connections import format_error
from flightmode.parts.imports.postgres.fact_types import ImportRequest
from flightmode.parts.imports.postgres.temporary_target_database import ImportRecord, ImportTarget
from flightmode.pki import write_private
from flightmode.polling import Poll
from flightmode.postgres.settings import PostgresConfig
from flightmode.process.file_lock import try_lock_file

_STOP_S: Final = 120.0
_POLL_S: Final = 0.2


class ImportLock:
    """The file that a running import holds.  It names the process and the database."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @contextmanager
    def hold(self, database: str | None) -> Iterator[None]:
        """Hold the lock.  Raises ImportOpen."""
        with self._path.open("a") as file:
            if not try_lock_file(file.fileno()):
                raise ImportOpen("another import is running on the primary")
            file.truncate(0)
            print(json.dumps([os.getpid(), database]), file=file, flush=True)
            try:
                yield
            finally:
                file.truncate(0)

    def read_holder(self) -> tuple[int, str] | None:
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


async def perform_request(config: PostgresConfig, request: ImportRequest, report: Report) -> dict[str, Any]:
    """Carry out the request, and return its result.  Raises FlightmodeError."""
    steps = ImportSteps(ImportTarget(config), report, request.jobs)
    lock, last = (ImportLock(config.log.with_name("import.lock")), config.log.with_name("import.json"))
    with _translate_errors():
        if request.action == "plan":
            return (await snapshot_import.make_plan(steps, request)).as_json()
        if request.action == "status":
            found = await _describe_open_imports(steps, lock, request.database)
            outcome = last.read_text().strip("\0") if last.exists() else ""
            return {"imports": found, "last": json.loads(outcome) if outcome else None}
        if request.action == "abort":
            with _save_outcome(last):
                return await _abort_import(steps, lock, request)
        if request.action == "import":
            with lock.hold(request.database), _save_outcome(last) as result:
                result.update(await snapshot_import.run_import(steps, request))
                return result
        if (record := _choose_open_import(await steps.target.list_open_imports(), request.database)) is None:
            raise NotFollowing("no import follows a source, so there is nothing to finish")
        with lock.hold(record.database), _save_outcome(last) as result:
            result.update(await live_import_cutover.finish_import(steps, record))
            return result


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except psycopg.Error as error:
        raise ImportFailed(f"the import stopped: {format_error(error)}") from None
    except OSError as error:
        raise ImportFailed(f"the import stopped: {error}") from None


@contextmanager
def _save_outcome(path: Path) -> Iterator[dict[str, Any]]:
    """Keep the outcome for an operator whose connection has dropped.  The block adds its result."""
    outcome, result = "succeeded", dict[str, Any]()
    try:
        with _translate_errors():
            yield result
    except BaseException as error:
        outcome = f"failed: {error}" if isinstance(error, FlightmodeError) else "was interrupted"
        raise
    finally:
        rest = {key: result.get(key, []) for key in ("differing_views", "differing_others")}
        write_private(path, json.dumps({"wall_s": time.time(), "outcome": outcome} | rest))


def _choose_open_import(records: list[ImportRecord], database: str | None) -> ImportRecord | None:
    found = [each for each in records if database in (None, each.database)]
    if len(found) > 1:
        names = ", ".join(each.database for each in found)
        text = f"several imports are open: name one with --database; choose from: {names}"
        raise RequestWrong(text, hint="flightmode import --status")
    return found[0] if found else None


async def _describe_open_imports(steps: ImportSteps, lock: ImportLock, database: str | None) -> list[dict[str, Any]]:
    _, running = lock.read_holder() or (0, None)
    return [
        await live_import_cutover.describe_import(steps, each, is_running=each.database == running)
        for each in await steps.target.list_open_imports()
        if database in (None, each.database)
    ]


async def _abort_import(steps: ImportSteps, lock: ImportLock, request: ImportRequest) -> dict[str, Any]:
    """Stop the import if it runs, and remove what it has left."""
    record = _choose_open_import(await steps.target.list_open_imports(), request.database)
    holder = lock.read_holder()
    if record and holder and holder[1] == record.database:
        steps.report("stopping the running import")
        with suppress(ProcessLookupError):
            os.kill(holder[0], signal.SIGTERM)
        async for _ in Poll(_STOP_S, _POLL_S):
            if lock.read_holder() != holder:
                break
    with lock.hold(record.database if record else None):
        steps.delete_dump()
        if record is None:
            return {"state": "none"}
        record = _choose_open_import(await steps.target.list_open_imports(), record.database) or record
        await steps.remove_import(record, without_source=request.without_source)
    state = "cleaned" if record.phase == "done" else "aborted"
    return {"state": state, "source": record.source, "database": record.database}
