"""`flightmode upgrade`: upgrade Flightmode, Debian's packages, or PostgreSQL's major version."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from typing import Annotated

import typer

from flightmode.cli import major_upgrade_dialog
from flightmode.cli.commands.provision import show_rolling_plan
from flightmode.cli.options import AsJson, ConfigPath, DuringFlight
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.errors import RequestUnfinished
from flightmode.model.postgres.major_upgrade import NEWEST_MAJOR, OLDEST_UPGRADABLE_MAJOR
from flightmode.operations.checks.flight_guard import require_no_flight
from flightmode.operations.checks.supported_release import require_supported_release
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.local.draft_directory import open_draft
from flightmode.operations.local.progress_events import Report
from flightmode.operations.rollout.rolling_update import RollingUpdate
from flightmode.operations.upgrade_notes import UpgradeNote, select_notes
from flightmode.operations.upgrade_release_or_os import (
    prepare_os_upgrade,
    prepare_release_upgrade,
    read_all_releases,
    upgrade_and_verify,
)
from flightmode.parts.app.deploy.provision.unexpanded_secrets import warn_of_changing_secrets
from flightmode.provision.apt_upgrade import OutdatedSoftware

Postgres = Annotated[
    int | None,
    typer.Option(
        "--postgres",
        metavar="MAJOR",
        min=OLDEST_UPGRADABLE_MAJOR,
        max=NEWEST_MAJOR,
        help="Upgrade PostgreSQL to this major version instead. All clients wait meanwhile.",
    ),
]
GiveUpAfter = Annotated[
    float | None,
    typer.Option(
        "--give-up-after",
        metavar="SECONDS",
        min=5,
        max=3600,
        help="With --postgres: revert to the old version after a pause this long. Default: just under the "
        "proxies' hold timeout.",
    ),
]
Yes = Annotated[bool, typer.Option("--yes", help="With --postgres: accept a pause that may cause errors.")]


def upgrade(
    config: ConfigPath = DEFAULT_CONFIG,
    system: Annotated[
        bool,
        typer.Option(
            "--system",
            help="Upgrade Debian's packages instead of Flightmode: security fixes, PostgreSQL "
            "minor versions. Affected services restart, and a host reboots if Debian requires it.",
        ),
    ] = False,
    postgres: Postgres = None,
    give_up_after_s: GiveUpAfter = None,
    yes: Yes = False,
    plan: Annotated[bool, typer.Option("--plan", help="Only show what would be done, in which order.")] = False,
    wait_s: Annotated[float, typer.Option("--wait", help="Seconds to wait for a healthy cluster.")] = 300.0,
    json: AsJson = False,
    during_flight: DuringFlight = False,
) -> None:
    """Perform a rolling upgrade of all machines to this version of Flightmode.

    The order is: the witness, the standby, a switchover, the old primary, and finally the proxies, whose clients
    move to the new process. No client is disconnected; writes pause briefly during the switchover. The cluster must
    be healthy. If interrupted, run it again: it skips the finished steps. It ends by verifying the release of every
    process.

    --system first drains a machine that has a web entry, and continues once it serves requests again. It never
    reboots an application's machine: you must do that yourself.

    --postgres installs the new major version, takes a backup, and rehearses on a copy. Then both database nodes
    upgrade at once. With --plan, it only installs, rehearses, and estimates the write downtime.
    Exit status: 0 the new version is serving with a synchronous standby; 1 the rehearsal failed, or confirmation is
    missing; 75 the upgrade was aborted or is unfinished; 78 refused.
    """
    if postgres is not None and system:
        raise typer.BadParameter("use either --postgres or --system")
    if postgres is None and (yes or give_up_after_s is not None):
        raise typer.BadParameter("--yes and --give-up-after need --postgres")
    cluster_dir = load_cluster_dir(config)
    if not plan:
        asyncio.run(require_no_flight(cluster_dir, during_flight=during_flight))
    installs_release = postgres is None and not system
    asyncio.run(require_supported_release(cluster_dir, needed=cluster_dir.machines if installs_release else ()))
    if postgres is not None:
        command = major_upgrade_dialog.build_upgrade_command(cluster_dir, postgres, wait_s=wait_s, json=json)
        if plan:
            return major_upgrade_dialog.show_plan(command, give_up_after_s, json=json)
        return major_upgrade_dialog.run_major_upgrade(command, give_up_after_s, yes=yes, json=json)
    run = _upgrade_os_packages if system else _upgrade_flightmode
    report = make_progress_printer(json=json, words=err)
    with open_draft(cluster_dir, report) if plan else nullcontext((cluster_dir, report)) as (directory, say):
        asyncio.run(run(directory, say, wait_s=wait_s, only_plan=plan, json=json))


async def _upgrade_flightmode(
    cluster_dir: ClusterDir, report: Report, *, wait_s: float, only_plan: bool, json: bool
) -> None:
    began_s = time.monotonic()
    rolling, release = await prepare_release_upgrade(cluster_dir, wait_s=wait_s, report=report)
    await warn_of_changing_secrets(cluster_dir, list(map(rolling.desired_host, cluster_dir.machines)), report)
    if only_plan:
        running = await read_all_releases(cluster_dir, rolling)
        await _print_upgrade_plan(rolling, json=json)
        others = {each for host in running.values() for each in host.releases} - {release}
        _print_notes(select_notes(cluster_dir.config, others))
        return
    steps = await upgrade_and_verify(cluster_dir, rolling, release, wait_s=wait_s, report=report)
    took_s = time.monotonic() - began_s
    if json:
        print_json({"release": release, "steps": steps, "took_s": round(took_s, 1)})
    elif steps == 0:
        out.print(f"nothing to do: all machines have {release}")
    else:
        out.print(f"all machines have {release}; this took {took_s:.0f} s")


def _print_notes(notes: Sequence[UpgradeNote]) -> None:
    """They go to stderr, because each key of the plan's JSON is a machine."""
    if notes:
        err.print("\nBefore you upgrade (CHANGELOG.md has links):")
    for each in notes:
        err.print(f"- If you have {each.if_you_have}: {each.change}.")
        err.print(f"  To do: {each.action}.")


async def _upgrade_os_packages(
    cluster_dir: ClusterDir, report: Report, *, wait_s: float, only_plan: bool, json: bool
) -> None:
    began_s = time.monotonic()
    rolling, found = prepare_os_upgrade(cluster_dir, wait_s=wait_s, report=report)
    if only_plan:
        await _print_upgrade_plan(rolling, json=json)
        _report_pending_reboots(cluster_dir, found)
        return
    steps = await rolling.update_all(primary_last=True)
    took_s = time.monotonic() - began_s
    _report_pending_reboots(cluster_dir, found)
    if steps and not json:
        err.print("If PostgreSQL was updated, indexes may need a rebuild: flightmode explain FM627")
    held_back = {name: age.held_back for name, age in found.items() if age.held_back}
    if json:
        print_json({"steps": steps, "took_s": round(took_s, 1), "held_back": held_back})
    elif held_back:
        for name, packages in held_back.items():
            out.print(f"{name}: apt holds back {', '.join(packages)}")
        out.print(f"all other packages are up to date; this took {took_s:.0f} s")
        out.print("to see why, type there: apt-mark showhold; apt-get -s dist-upgrade")
    elif steps == 0:
        out.print("nothing to do: no machine has packages to upgrade")
    else:
        out.print(f"all machines have Debian's newest packages; this took {took_s:.0f} s")


def _report_pending_reboots(cluster_dir: ClusterDir, found: Mapping[str, OutdatedSoftware]) -> None:
    """Name the reboots that are the user's.  Raises RequestUnfinished if a source was not read."""
    for name, age in found.items():
        if age.reboot and name in cluster_dir.config.provision.apps:
            err.print(f"{name} needs a reboot. Your application runs there, so reboot it yourself")
    unread = [f"{name}: {', '.join(age.unread)}" for name, age in found.items() if age.unread]
    if unread:
        text = "updates may be missing, because apt could not read these sources:"
        raise RequestUnfinished("\n  ".join((text, *unread)), hint="sudo apt-get update")


async def _print_upgrade_plan(rolling: RollingUpdate, *, json: bool) -> None:
    primary = await rolling.find_healthy_primary()
    plans = await rolling.plan_machines(rolling.order_machines(primary))
    show_rolling_plan(plans, switches_over=primary, drains=rolling.drains, json=json)
