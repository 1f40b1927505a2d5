"""What the page says about the application's releases, and the orders that its buttons give.  Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from flightmode.errors import NoEarlierRelease, NotAllowed
from flightmode.model.app.releases import (
    ALL_PROCESSES,
    WEB_SERVER,
    OrderKind,
    OrderOutcome,
    OrderRequest,
    ReleaseOrder,
    ReleasesRecord,
)
from flightmode.parts.app.deploy.rules.orders import find_deputy_rollback


@dataclass(frozen=True, slots=True)
class OrderButton:
    """A button, and its OrderRequest.  The script adds a new id at each click."""

    element_id: str
    """It names the order, so that a button never changes its meaning under a finger."""
    label: str
    question: str
    request: Mapping[str, object]


@dataclass(frozen=True, slots=True)
class ReleasePanel:
    """The card of the releases."""

    open_order: ReleaseOrder | None
    running: str
    previous: str
    why_no_previous: str
    last_outcome: OrderOutcome | None
    buttons: tuple[OrderButton, ...]


def build_release_panel(record: ReleasesRecord, workers: Sequence[str]) -> ReleasePanel:
    """Describe the record.  The owner gets a deputy's buttons, so nobody goes back twice from here."""
    buttons = [_build_restart_button(WEB_SERVER, "the application")]
    buttons += [_build_restart_button(f"worker-{name}", f"the worker {name}") for name in workers]
    previous = ""
    why_no_previous = ""
    try:
        previous = find_deputy_rollback(record)
        buttons.append(_build_rollback_button(previous))
    except NoEarlierRelease:
        why_no_previous = "none is known"
    except NotAllowed:
        why_no_previous = "a rollback has gone back already"
    # Only a catch-up gives way to another order.
    is_busy = record.order is not None and record.order.request.kind is not OrderKind.CATCH_UP
    return ReleasePanel(
        open_order=record.order,
        running=record.deploys.good if record.deploys else "",
        previous=previous,
        why_no_previous=why_no_previous,
        last_outcome=record.outcomes[-1] if record.outcomes else None,
        buttons=() if is_busy else tuple(buttons),
    )


def describe_order(request: OrderRequest) -> str:
    """Return what an order does, as a noun."""
    match request.kind:
        case OrderKind.DEPLOY:
            return f"Deploy of {request.release}"
        case OrderKind.ROLLBACK:
            return f"Rollback to {request.release or 'the previous release'}"
        case OrderKind.RESTART if request.process in (WEB_SERVER, ALL_PROCESSES):
            return "Restart of the application"
        case OrderKind.RESTART:
            return f"Restart of the worker {request.process.removeprefix('worker-')}"
        case OrderKind.CATCH_UP:
            return "Catch-up of the machines"
        case OrderKind.TRIAL:
            return "Comparison with the previous release"


def _build_restart_button(process: str, name: str) -> OrderButton:
    question = f"Restart {name}, one machine at a time?"
    request = {"kind": OrderKind.RESTART.value, "process": process}
    return OrderButton(f"restart-{process}", f"Restart {name}", question, request)


def _build_rollback_button(release: str) -> OrderButton:
    question = f"Go back to the release {release}? No migration is undone."
    # Like the page's other buttons, it works during a flight.
    request = {"kind": OrderKind.ROLLBACK.value, "release": release, "during_flight": True}
    return OrderButton(f"rollback-{release}", "Go back one release", question, request)
