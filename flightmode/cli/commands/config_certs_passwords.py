"""`flightmode config apply`, `certs renew` and `passwords`: changes to a running cluster."""

import asyncio
import time
from typing import Annotated

import typer

from flightmode.cli.commands.provision import show_rolling_plan
from flightmode.cli.options import AsJson, ConfigPath, DuringFlight, SettingsDespiteFindings
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.model.app.app_role import APP
from flightmode.model.text.plural import format_count
from flightmode.operations.checks.flight_guard import require_no_flight
from flightmode.operations.checks.supported_release import require_supported_release
from flightmode.operations.credentials.renew_certificates import renew_certificates
from flightmode.operations.credentials.rotate_app_password import PasswordChange, check_changeable
from flightmode.operations.credentials.rotate_internal_passwords import renew_passwords
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.local.draft_directory import open_draft
from flightmode.operations.rollout.apply_config import apply_settings, config_only_rollout, plan_settings
from flightmode.operations.rollout.create_databases import plan_databases
from flightmode.operations.rollout.network_access import NETWORK
from flightmode.shell_template import sh

WaitWhole = Annotated[float, typer.Option("--wait", help="Seconds to wait for a healthy cluster.")]
Role = Annotated[str, typer.Argument(help="`app`, or another owner of a database.")]
_WITHOUT = "After `regain`: skip this lost node, so that `node replace` can replace it."

config = typer.Typer(name="config", help="Change the settings.", no_args_is_help=True)
certs = typer.Typer(name="certs", help="Renew the certificates.", no_args_is_help=True)
passwords = typer.Typer(name="passwords", help="Rotate the passwords.", no_args_is_help=True)


@config.callback()
def _config_group() -> None:
    """Change the settings of the running cluster."""


@certs.callback()
def _certs_group() -> None:
    """Change the certificates of the running cluster."""


@passwords.callback()
def _passwords_group() -> None:
    """Change the passwords of the running cluster."""


@config.command()
def apply(
    config: ConfigPath = DEFAULT_CONFIG,
    plan: Annotated[bool, typer.Option("--plan", help="Show the plan without changing anything.")] = False,
    wait_s: WaitWhole = 300.0,
    json: AsJson = False,
    during_flight: DuringFlight = False,
    despite_findings: SettingsDespiteFindings = False,
) -> None:
    """Apply an edited flightmode.toml to all machines, one at a time.

    PostgreSQL reloads its settings. If a setting needs a restart, the standby restarts, a switchover follows, and
    the old primary restarts. If you lower a setting that must not be lower on a standby (like max_connections), the
    primary restarts first, in place: writes pause for a few seconds. The cluster must be healthy. If a node's
    machine has changed, use `flightmode node replace`. If interrupted, run it again. The version of Flightmode does
    not change.
    """
    cluster_dir = load_cluster_dir(config)
    if not plan:
        asyncio.run(require_no_flight(cluster_dir, during_flight=during_flight))
    asyncio.run(require_supported_release(cluster_dir))
    asyncio.run(_apply_config(cluster_dir, wait_s=wait_s, only_plan=plan, despite_findings=despite_findings, json=json))


@certs.command()
def renew(
    config: ConfigPath = DEFAULT_CONFIG,
    without: Annotated[list[str] | None, typer.Option(metavar="NODE", help=_WITHOUT)] = None,
    wait_s: WaitWhole = 300.0,
    json: AsJson = False,
) -> None:
    """Issue new certificates, and install them on all machines, one at a time.

    No client is disconnected, and no switchover is needed. The command needs ca/ next to flightmode.toml; the CA
    itself stays the same. The cluster must be healthy. If interrupted, run it again: old and new certificates are
    valid at the same time. If the certificates have already expired, no node can be queried, so all machines get
    new certificates at once.
    """
    cluster_dir, report, began_s = (
        load_cluster_dir(config),
        make_progress_printer(json=json, words=err),
        time.monotonic(),
    )
    asyncio.run(require_supported_release(cluster_dir))
    renewal = renew_certificates(cluster_dir, wait_s=wait_s, report=report, without=without or ())
    steps, took_s = asyncio.run(renewal), time.monotonic() - began_s
    if steps is not None and json:
        print_json({"steps": steps, "took_s": round(took_s, 1)})
    elif steps is not None:
        done = "the other machines trust ca/" if without else "all machines have new certificates"
        out.print(f"{done}; this took {took_s:.0f} s")


@passwords.command(name="renew")
def renew_own(config: ConfigPath = DEFAULT_CONFIG, wait_s: WaitWhole = 300.0, json: AsJson = False) -> None:
    """Rotate the passwords of Flightmode's own roles, for example after a disk was stolen.

    No client is disconnected. For your application's password, use `flightmode passwords change`. The cluster must
    be healthy. If interrupted, run it again.
    """
    cluster_dir, report = load_cluster_dir(config), make_progress_printer(json=json, words=err)
    asyncio.run(require_supported_release(cluster_dir))
    roles = asyncio.run(renew_passwords(cluster_dir, NETWORK, wait_s=wait_s, report=report))
    if json:
        print_json({"roles": list(roles)})
    else:
        out.print(f"these roles have new passwords: {', '.join(roles)}")


@passwords.command()
def change(
    role: Role = APP,
    config: ConfigPath = DEFAULT_CONFIG,
    direct_clients_fail: Annotated[
        bool,
        typer.Option(
            "--direct-clients-fail",
            help="Proceed even though clients that bypass the proxy need the new password immediately.",
        ),
    ] = False,
    wait_s: WaitWhole = 300.0,
    json: AsJson = False,
    during_flight: DuringFlight = False,
) -> None:
    """Rotate the password of your application's role without client errors.

    The proxies accept the old password too, until you run `flightmode passwords finish`. If Flightmode runs your
    application, it gets the new one machine by machine. The cluster must be healthy. If interrupted, run it again.
    """
    cluster_dir, report = load_cluster_dir(config), make_progress_printer(json=json, words=err)
    check_changeable(cluster_dir.config, role, direct_clients_may_fail=direct_clients_fail)
    asyncio.run(require_no_flight(cluster_dir, during_flight=during_flight))
    asyncio.run(require_supported_release(cluster_dir))
    asyncio.run(PasswordChange(cluster_dir, NETWORK, role, wait_s, report).begin())
    if json:
        print_json({"role": role, "old_password_works": True})
        return
    others = "other clients" if cluster_dir.config.app.command else "clients"
    out.print(f"{role} has a new password. The old one still works through the proxies. Next:")
    out.print(f"  1. Give your {others} the new URL: {sh(t'flightmode url --config {cluster_dir.path}')}")
    out.print(f"  2. {sh(t'flightmode passwords finish {role} --config {cluster_dir.path}')}")


@passwords.command()
def finish(
    role: Role = APP,
    config: ConfigPath = DEFAULT_CONFIG,
    wait_s: WaitWhole = 300.0,
    json: AsJson = False,
    during_flight: DuringFlight = False,
) -> None:
    """Revoke the old password, after `flightmode passwords change`.

    Existing connections stay open, but new logins with the old password fail. If interrupted, run it again.
    """
    cluster_dir, report = load_cluster_dir(config), make_progress_printer(json=json, words=err)
    check_changeable(cluster_dir.config, role, direct_clients_may_fail=True)
    asyncio.run(require_no_flight(cluster_dir, during_flight=during_flight))
    asyncio.run(require_supported_release(cluster_dir))
    asyncio.run(PasswordChange(cluster_dir, NETWORK, role, wait_s, report).finish())
    if json:
        print_json({"role": role, "old_password_works": False})
    else:
        out.print(f"only the new password of {role} works now")


async def _apply_config(
    cluster_dir: ClusterDir, *, wait_s: float, only_plan: bool, despite_findings: bool, json: bool
) -> None:
    began_s = time.monotonic()
    report = make_progress_printer(json=json, words=err)
    if only_plan:
        with open_draft(cluster_dir, report) as (draft, say):
            rolling = config_only_rollout(draft, wait_s=wait_s, report=say)
            plans = await plan_settings(draft, rolling, say)
            plans = [*await plan_databases(draft, say), *plans]
        show_rolling_plan(plans, switches_over=None, json=json)
        return
    done = await apply_settings(cluster_dir, wait_s=wait_s, report=report, despite_findings=despite_findings)
    took_s = time.monotonic() - began_s
    if json:
        restarts = [{"turn": each.turn.value, "node": each.node} for each in done.restarts]
        print_json({"steps": done.steps, "restarts": restarts, "took_s": round(took_s, 1)})
        return
    how = format_count(len(done.restarts), "restart") if done.restarts else "nothing had to restart"
    out.print(f"all machines have {cluster_dir.path}; {how}; this took {took_s:.0f} s")
