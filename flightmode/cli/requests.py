"""Requests to the cluster: the code that the verbs of the help panel `Act` share."""

import typer

from flightmode.cli.progress import reporter
from flightmode.cli.show import as_json, err, out
from flightmode.errors import NotConfirmed
from flightmode.operations.clients.api import Cluster
from flightmode.operations.clients.requests import Asking, carry


async def ask(cluster: Cluster, wish: Asking, *, json: bool, done: str = "") -> None:
    """Send a request, wait for it, and print the outcome.  `done` replaces the cluster's message.

    Raises RequestRefused, RequestUnfinished.
    """
    outcome = await carry(cluster, wish, reporter(json=json, words=err))
    if json:
        as_json(outcome)
    elif outcome["open"]:
        out.print(f"requested ({outcome['id']})")
    else:
        out.print(done or str(outcome["why"]))


def confirm(name: str) -> None:
    """Make the user type the cluster's name before an irreversible step.  Raises NotConfirmed."""
    answer = typer.prompt(f"Type the cluster's name ({name}) to continue", err=True)
    if answer.strip() != name:
        raise NotConfirmed("that is not the cluster's name; nothing was done")
