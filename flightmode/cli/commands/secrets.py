"""`flightmode secrets renew`: new values for all secrets, after a laptop was lost."""

import asyncio
from dataclasses import asdict
from typing import Annotated

import typer

from flightmode.cli.exit_status import DONE_IN_PART
from flightmode.cli.options import AsJson, ConfigPath, DuringFlight
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.operations.checks.flight_guard import require_no_flight
from flightmode.operations.checks.supported_release import require_supported_release
from flightmode.operations.credentials.renew_secrets import SecretRenewal, UnrenewedSecret, list_manual_secrets
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import Caution
from flightmode.operations.rollout.network_access import NETWORK

_FINISH = "Refuse the old passwords, also for clients that Flightmode does not run."
_SSH_FIRST = "If your SSH key was lost too, replace it first: it would read every new secret."

secrets = typer.Typer(name="secrets", help="Rotate all secrets.", no_args_is_help=True)


@secrets.callback()
def _secrets_group() -> None:
    """Change all secrets of the running cluster."""


@secrets.command()
def renew(
    config: ConfigPath = DEFAULT_CONFIG,
    plan: Annotated[bool, typer.Option("--plan", help="Show the plan without changing anything.")] = False,
    finish: Annotated[bool, typer.Option("--finish", help=_FINISH)] = False,
    wait_s: Annotated[float, typer.Option("--wait", help="Seconds to wait for a healthy cluster.")] = 300.0,
    json: AsJson = False,
    during_flight: DuringFlight = False,
) -> None:
    """Rotate every secret that Flightmode generated, for example after your laptop was stolen.

    These are the CAs and certificates, all passwords, the API's token, the heartbeat key and the backups'
    passphrase. Older backups stay restorable. No client gets an error. There is one switchover, and your
    application restarts. At the end, the command checks that the old secrets are refused, and lists those that you
    must renew at your providers. It exits with 3 if an old secret still works. If interrupted, run it again.
    """
    cluster_dir, report = load_cluster_dir(config), make_progress_printer(json=json, words=err)
    renewal = SecretRenewal(cluster_dir, NETWORK, wait_s, report, clients_are_ready=finish)
    steps = [each.title for each in renewal.list_steps()]
    if plan:
        left = renewal.list_not_renewed()
    else:
        if not renewal.is_resumed:
            asyncio.run(require_no_flight(cluster_dir, during_flight=during_flight))
            report(Caution(_SSH_FIRST))
        asyncio.run(require_supported_release(cluster_dir))
        left = asyncio.run(renewal.run())
    if json:
        yours = [{"secret": x.title, "how": x.by_hand} for x in list_manual_secrets(cluster_dir)]
        told = {"steps": steps, "not_renewed": [asdict(x) for x in left], "by_hand": yours}
        print_json({**told, "began_wall_s": renewal.record.began_wall_s})
    elif plan:
        for number, title in enumerate((*steps, "check that the old secrets are refused"), 1):
            out.print(f"{number}. {title}")
        _print_manual_renewals(cluster_dir, left)
    else:
        _show_outcome(renewal, left)
    if left and not plan:
        raise typer.Exit(DONE_IN_PART)


def _show_outcome(renewal: SecretRenewal, left: list[UnrenewedSecret]) -> None:
    cluster_dir, but = renewal.cluster_dir, ", except as said below" if left else ""
    if renewal.is_resumed:
        out.print(f"Flightmode's own secrets from before {renewal.start_time_text} are refused{but}.")
        out.print("If you have lost a later copy of this directory, finish this and renew again.")
    else:
        out.print(f"Flightmode's own secrets are new, and the old ones are refused{but}.")
    out.print("Replace every copy of this directory: the older ones no longer work.")
    if cluster_dir.config.backup.kind is not None:
        path = cluster_dir.path.parent / "secrets" / "backup-passphrase"
        out.print(f"Keep a copy of {path} away from your machines. It opens all backups.")
    _print_manual_renewals(cluster_dir, left)


def _print_manual_renewals(cluster_dir: ClusterDir, left: list[UnrenewedSecret]) -> None:
    out.print("\nOnly you can renew these:")
    for secret in list_manual_secrets(cluster_dir):
        out.print(f"  - {secret.title}. {secret.by_hand}.")
    for each in left:
        out.print(f"\n{each.text}.\nNext: {each.hint}")
