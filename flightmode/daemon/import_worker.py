"""The process that `flightmode import` starts on the primary: `python -m … CONFIG NODE`.

It reads the request from the first line of its input, and writes one JSON object for each line of
progress.  A second line cancels the work.  The end of the input does not, so an import outlives a
dropped SSH connection.
"""

import asyncio
import json
import os
import signal
import sys
import threading
from contextlib import suppress
from pathlib import Path

from flightmode.daemon.factories import postgres_config
from flightmode.daemon.startup.drop_libpq_variables import drop_libpq_variables
from flightmode.errors import FlightmodeError, ImportFailed
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import Caution, News
from flightmode.parts.imports.operations.dispatch_import_request import perform_request
from flightmode.parts.imports.postgres.fact_types import ImportRequest
from flightmode.postgres.settings import PostgresConfig
from flightmode.signals import reset_signals


def _write_json_line(kind: str, what: object) -> None:
    data = json.dumps({kind: what}).encode() + b"\n"
    # The error means that the operator's connection is gone.
    with suppress(OSError):
        while data:
            data = data[os.write(1, data) :]


def _report_progress(news: News) -> None:
    if isinstance(news, Caution):
        _write_json_line("caution", news.text)
    else:
        _write_json_line("progress", news)


def _wait_for_cancel() -> None:
    with suppress(OSError):
        if os.read(0, 1):
            os.kill(os.getpid(), signal.SIGTERM)


async def _run_import(config: PostgresConfig, request: ImportRequest) -> None:
    task = asyncio.create_task(perform_request(config, request, _report_progress))

    def cancel() -> None:
        # A second signal must not interrupt the clean-up.
        if not task.cancelling():
            task.cancel()

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, cancel)
    threading.Thread(target=_wait_for_cancel, daemon=True).start()
    try:
        _write_json_line("result", await task)
    except asyncio.CancelledError:
        raise ImportFailed("the import was stopped") from None


def main(path: str, node: str) -> None:
    """Carry out one request, as PostgreSQL's system user."""
    drop_libpq_variables()
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    with open(0, "rb", buffering=0, closefd=False) as unbuffered:
        request = ImportRequest(**json.loads(unbuffered.readline()))
    try:
        config = postgres_config(load_cluster_dir(Path(path)).config, node)
        os.chdir("/")
        # libpq would look for certificates in root's home.
        os.environ["HOME"] = str(config.log.parent)
        if os.geteuid() == 0:
            os.setgroups([])
            os.setgid(config.gid)
            os.setuid(config.uid)
        asyncio.run(_run_import(config, request))
    except FlightmodeError as error:
        _write_json_line("error", {"code": error.code, "message": error.message, "hint": error.hint_text})
        sys.exit(error.exit_status)


if __name__ == "__main__":
    reset_signals()
    main(*sys.argv[1:])
