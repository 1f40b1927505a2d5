"""Makes a terminated bench take down what it has started, as after Ctrl-C."""

import signal
from collections.abc import Callable

import typer


def run(main: Callable[..., None]) -> None:
    """As `typer.run`."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    typer.run(main)
