"""The setup that `test_show.py` shares with other tests."""

import io

from rich.console import Console

from flightmode.cli.output import render_status


def drawn(told: dict[str, object], width: int = 200) -> str:
    console = Console(width=width, record=True, file=io.StringIO())
    console.print(render_status(told))
    return console.export_text()
