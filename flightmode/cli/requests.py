"""Requests to the cluster: the code that the verbs of the help panel `Act` share."""

import typer

from flightmode.cli.progress import reporter
from flightmode.cli.show import as_json, err, out
from flightmode.errors import NotConfirmed
from flightmode.operations.clients.api import Cluster
from flightmode.operations.clients.requests import Asking, carry


async def ask(cluster: Cluster, wish: Asking, *, json: bool, done: str = "") -> None:
    """Make the request, wait, and show how it ended: in the cluster's words, or as `done` says.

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
    """Before what can't be taken back.  Raises NotConfirmed."""
    answer = typer.prompt(f"Type the cluster's name ({name}) to continue", err=True)
    if answer.strip() != name:
        raise NotConfirmed("that is not the cluster's name; nothing was done")
