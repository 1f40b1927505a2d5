"""The lines of `flightmode status` about the application: each machine's release and workers."""

from collections.abc import Iterator
from typing import Final

from rich.text import Text

from flightmode.model.monitoring.status import Status

_STYLES: Final = {"running": "green", "waiting": "dim", "paused": "dim", "crashing": "red", "stopped": "red"}


def render_app_lines(status: Status) -> Iterator[Text]:
    """Yield a line for each machine."""
    for machine in status.app or ():
        line = Text(f"app on {machine.name}: ")
        if machine.release:
            line.append(f"release {machine.release}")
        else:
            line.append("no release yet" if machine.known else "release unknown", "yellow")
        for worker in machine.workers:
            line.append(f"; {worker.name} ")
            line.append(worker.state, _STYLES.get(worker.state, "yellow"))
            line.append(" (runs once)" if worker.runs_once else "", "dim")
            line.append(" (no queue watched)" if worker.unwatched else "", "dim")
        yield line
