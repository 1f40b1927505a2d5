"""What an optional part adds to the commands that ask the nodes."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from flightmode.config import Config
from flightmode.health.preflight import FlightCheck, PartReadiness
from flightmode.model.web.entry_overview import AddressChange
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.local.progress_events import Report


async def _do_nothing(*_: object) -> None:
    return None


@dataclass(frozen=True, slots=True)
class ReportHooks:
    """A part's lines and checks."""

    PLACE: ClassVar[str] = "report"

    check_from_here: Callable[[Config, Path], Sequence[FlightCheck]] = lambda *_: ()
    """Return the lines of `preflight` that need the operator's directory, and no node.  It may block."""
    test_readiness: Callable[[ClusterClient, Config, Report], Awaitable[PartReadiness | None]] = _do_nothing
    """Run a test for `preflight`.  It may take minutes, so it comes before all other questions."""
    fetch_readiness: Callable[[ClusterClient, Config], Awaitable[PartReadiness | None]] = _do_nothing
    """Ask the nodes for `preflight`, after all other questions."""
    fetch_changes: Callable[[ClusterClient], Awaitable[Sequence[AddressChange]]] | None = None
    """Return its changes of where customers connect, for `why` and `land`.  None spares the connection."""
    refuse_flight: Callable[[ClusterClient], Awaitable[None]] = _do_nothing
    """Raise if the owner must not leave now."""
    refuse_change: Callable[[ClusterClient], Awaitable[None]] = _do_nothing
    """Raise if a command must not restart anything now."""
