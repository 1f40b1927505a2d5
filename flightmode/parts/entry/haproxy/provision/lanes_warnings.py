"""The warnings of `flightmode check` about `entry.overload_protection`."""

from collections.abc import Iterator
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.app_threads import count_app_threads
from flightmode.model.text.plural import format_count

_FEW_THREADS: Final = 3


def list_overload_warnings(config: Config) -> Iterator[tuple[str, str]]:
    if not config.entry.overload_protection:
        return
    threads = count_app_threads(config)
    if threads is None:
        text = (
            "the entry can't protect the application from overload, because app.command does not say how many "
            "requests it runs at once. An asynchronous server such as uvicorn has no such number, but one slow page "
            "can still take all of its processor time or of the database's pool"
        )
        yield text, "give gunicorn --workers and --threads, or set entry.app_threads"
    elif threads < _FEW_THREADS:
        text = (
            f"the application runs only {format_count(threads, 'request')} at once on a machine, so the first slow "
            "requests of a flood can occupy all threads before the entry knows that they are heavy"
        )
        yield text, "give gunicorn --workers 2 --threads 25"
