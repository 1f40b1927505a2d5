"""Requests to the cluster: the code that the verbs of the help panel `Act` share."""

import typer

from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.errors import NotConfirmed
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.submit_and_await_request import OperatorRequest, submit_and_wait


async def submit_and_print(
    cluster: ClusterClient, request: OperatorRequest, *, json: bool, done: str = ""
) -> dict[str, object]:
    """Send a request, wait for it, and print and return the outcome.  `done` replaces the cluster's message.

    Raises RequestRefused, RequestUnfinished.
    """
    outcome = await submit_and_wait(cluster, request, make_progress_printer(json=json, words=err))
    if json:
        print_json(outcome)
    elif outcome["open"]:
        out.print(f"requested ({outcome['id']})")
    else:
        out.print(done or str(outcome["why"]))
    return outcome


def confirm_cluster_name(name: str) -> None:
    """Make the user type the cluster's name before an irreversible step.  Raises NotConfirmed."""
    answer = typer.prompt(f"Type the cluster's name ({name}) to continue", err=True)
    if answer.strip() != name:
        raise NotConfirmed("that is not the cluster's name", changed_nothing=True)
