"""`flightmode run`: one command in the application's current release."""

import os
import shlex
from typing import Annotated

import typer

from flightmode.cli.cancel_on_signal import run_cancellable
from flightmode.cli.exit_status import CommandExit
from flightmode.cli.options import ConfigPath
from flightmode.cli.output import err
from flightmode.cli.progress import make_progress_printer
from flightmode.errors import RequestWrong
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, is_installed, load_cluster_dir
from flightmode.parts.app.deploy.run.command import run_command
from flightmode.parts.app.deploy.staging.deploy import select_staging_site


def run(
    words: Annotated[list[str], typer.Argument(metavar="-- COMMAND", help="The program and its arguments.")],
    machine: Annotated[
        str | None, typer.Option(metavar="NAME", help="Default: one that works, and has the current release.")
    ] = None,
    staging: Annotated[bool, typer.Option("--staging", help="Run it in the staging site, against the copy.")] = False,
    config: ConfigPath = DEFAULT_CONFIG,
) -> None:
    """Run a command in your application's release, with its user, environment and sandbox.

    For example: `flightmode run -- python manage.py createsuperuser`. No shell interprets the arguments. The
    command runs once, on one machine, and is stopped if the connection is lost.
    Exit status: that of the command; 125 Flightmode itself has failed.
    """
    if is_installed(config) and os.geteuid() != 0:
        named = [] if machine is None else ["--machine", machine]
        named += ["--staging"] if staging else []
        again = shlex.join(["sudo", "flightmode", "run", *named, "--", *words])
        raise RequestWrong("only root can start a command as the application", hint=again)
    here = select_staging_site(load_cluster_dir(config)) if staging else load_cluster_dir(config)
    report = make_progress_printer(json=False, words=err)
    raise CommandExit(run_cancellable(run_command(here, words, machine, report)))
