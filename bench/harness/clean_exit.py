"""Makes a terminated bench take down what it has started, as after Ctrl-C."""

import signal
from collections.abc import Callable

import typer

from bench.harness.build_label import label_other_build


def run(main: Callable[..., None]) -> None:
    """As `typer.run`.  It also labels the figures of any build but a release build."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    with label_other_build():
        typer.run(main)
