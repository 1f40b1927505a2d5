"""`flightmode config apply`, `certs renew`, `passwords renew`: new files for one that serves."""

import asyncio
import time
from typing import Annotated

import typer

from flightmode.cli.commands.provision import show_plan
from flightmode.cli.options import AsJson, ConfigPath, DuringFlight
from flightmode.cli.reporting import reporter
from flightmode.cli.show import as_json, err, out
from flightmode.operations.access import NETWORK
from flightmode.operations.certificates import renew_certificates
from flightmode.operations.grounded import nobody_flies
from flightmode.operations.passwords import renew_passwords
from flightmode.operations.place import DEFAULT_CONFIG, Place, place
from flightmode.operations.settings import apply_settings, files_only

WaitWhole = Annotated[
    float, typer.Option("--wait", help="Seconds to wait until the cluster is healthy again.")
]
_WITHOUT = "After `regain`: go on without this lost node, so that `node replace` can replace it."

config = typer.Typer(name="config", help="Change the settings.", no_args_is_help=True)
certs = typer.Typer(name="certs", help="Change the certificates.", no_args_is_help=True)
passwords = typer.Typer(name="passwords", help="Change the passwords.", no_args_is_help=True)


@config.callback()
def _settings() -> None:
    """Change the settings of the cluster that runs."""


@certs.callback()
def _certificates() -> None:
    """Change the certificates of the cluster that runs."""


@passwords.callback()
def _passwords() -> None:
    """Change the passwords of the cluster that runs."""


@config.command()
def apply(
    config: ConfigPath = DEFAULT_CONFIG,
    plan: Annotated[
        bool, typer.Option("--plan", help="Only say what would be done. Changes nothing.")
    ] = False,
    wait_s: WaitWhole = 300.0,
    json: AsJson = False,
    during_flight: DuringFlight = False,
) -> None:
    """Bring an edited flightmode.toml to all machines, one after the other.

    PostgreSQL reads its settings again; those that need a restart get it: the standby, a
    switchover, the old primary. Settings that may not be lower on a standby and shrink (like
    max_connections) restart the primary in its place, first: writes pause for some seconds.
    Refused while the cluster is not healthy, and for a node that is another machine than it was:
    `flightmode node replace` exchanges those. When it stops in the middle, type it again.
    Flightmode itself stays the version it is.
    """
    here = place(config)
    if not plan:
        asyncio.run(nobody_flies(here, during_flight=during_flight))
    asyncio.run(_apply(here, wait_s=wait_s, only_plan=plan, json=json))


@certs.command()
def renew(
    config: ConfigPath = DEFAULT_CONFIG,
    without: Annotated[list[str] | None, typer.Option(metavar="NODE", help=_WITHOUT)] = None,
    wait_s: WaitWhole = 300.0,
    json: AsJson = False,
) -> None:
    """Issue new certificates, and bring them to all machines, one after the other.

    Nobody is disconnected, and the primary stays where it is. It needs ca/ beside flightmode.toml;
    the authority itself stays the same. Refused while the cluster is not healthy. When it stops in
    the middle, type it again: old and new certificates are good at the same time.
    When certificates have expired already, no node can be asked: then all machines get new ones at
    once.
    """
    here, report, began_s = place(config), reporter(json=json, words=err), time.monotonic()
    renewal = renew_certificates(here, wait_s=wait_s, report=report, without=without or ())
    steps, took_s = asyncio.run(renewal), time.monotonic() - began_s
    if steps is not None and json:
        as_json({"steps": steps, "took_s": round(took_s, 1)})
    elif steps is not None:
        done = "the others trust the new ca/" if without else "all machines have new certificates"
        out.print(f"{done}; this took {took_s:.0f} s")


@passwords.command(name="renew")
def renew_own(
    config: ConfigPath = DEFAULT_CONFIG,
    wait_s: WaitWhole = 300.0,
    json: AsJson = False,
) -> None:
    """Give new passwords to Flightmode's own roles, as after a stolen disk.

    Nobody is disconnected. Your application's password stays: only you can change it there too.
    Refused while the cluster is not healthy. When it stops in the middle, type it again.
    """
    here, report = place(config), reporter(json=json, words=err)
    roles = asyncio.run(renew_passwords(here, NETWORK, wait_s=wait_s, report=report))
    if json:
        as_json({"roles": list(roles)})
    else:
        out.print(f"these roles have new passwords: {', '.join(roles)}")


async def _apply(here: Place, *, wait_s: float, only_plan: bool, json: bool) -> None:
    began_s = time.monotonic()
    report = reporter(json=json, words=err)
    if only_plan:
        rolling = files_only(here, wait_s=wait_s, report=report)
        show_plan(await rolling.plans(rolling.order(await rolling.primary())), json=json)
        return
    done = await apply_settings(here, wait_s=wait_s, report=report)
    took_s = time.monotonic() - began_s
    if json:
        restarts = [{"turn": each.turn.value, "node": each.node} for each in done.restarts]
        as_json({"steps": done.steps, "restarts": restarts, "took_s": round(took_s, 1)})
        return
    how = f"{len(done.restarts)} restarts" if done.restarts else "nothing had to restart"
    out.print(f"all machines have {here.path}; {how}; this took {took_s:.0f} s")
