"""`flightmode upgrade --postgres`: asks for consent, and prints the plan and the outcome."""

import asyncio
import sys
import time
from dataclasses import asdict
from functools import partial

import typer

from flightmode.cli.exit_status import DONE_IN_PART
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.errors import NotConfirmed
from flightmode.operations.backups.list_and_request import WaitClock
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.major_upgrade.downtime_and_rollback_messages import DowntimeForecast, describe_rollback
from flightmode.operations.major_upgrade.remote_node_calls import MajorUpgradeNodes, MajorUpgradeState
from flightmode.operations.major_upgrade.upgrade import MajorUpgradeCommand, MajorUpgradeResult
from flightmode.shell_template import sh


def build_upgrade_command(cluster_dir: ClusterDir, major: int, *, wait_s: float, json: bool) -> MajorUpgradeCommand:
    """Build the command on the real machines."""
    report, pace = (make_progress_printer(json=json, words=err), WaitClock(time.monotonic, asyncio.sleep))
    return MajorUpgradeCommand(cluster_dir, major, MajorUpgradeNodes(cluster_dir, wait_s, report), wait_s, report, pace)


def show_plan(command: MajorUpgradeCommand, give_up_after_s: float | None, *, json: bool) -> None:
    """Check and rehearse, and print what the upgrade would cost."""
    found = asyncio.run(command.plan())
    start = sh(t"flightmode upgrade --postgres {command.major} --config {command.cluster_dir.path}")
    if isinstance(found, MajorUpgradeState):
        if json:
            print_json({"begun": True, **asdict(found)})
        else:
            out.print(f"{found.says}\nTo finish whatever is left: {start}")
        return
    within_s = give_up_after_s or found.give_up_after_s
    if json:
        more = {"pause_s": found.pause_s, "needs_consent": found.needs_consent}
        print_json({"begun": False, **asdict(found), **more, "give_up_after_s": within_s})
        return
    for line in _format_forecast(found, within_s):
        out.print(line)
    out.print(f"PostgreSQL {found.new_major} is installed, and not in use. To upgrade: {start}")


def run_major_upgrade(command: MajorUpgradeCommand, give_up_after_s: float | None, *, yes: bool, json: bool) -> None:
    """Upgrade, and print what was seen in the end.  Exits with 3 if something is left to do."""
    began_s = time.monotonic()
    done = asyncio.run(command.run(partial(_confirm_downtime, give_up_after_s, yes=yes, json=json)))
    left = command.read_manual_tasks()
    _show_outcome(done, time.monotonic() - began_s, left, json=json)
    if left:
        err.print("Done in part. Queries may get other answers until you have seen to these:")
        for each in left:
            err.print(f"- {each}")
        err.print(f"Then delete their list: {sh(t'rm {command.todo_path}')}")
        raise typer.Exit(DONE_IN_PART)


def _show_outcome(done: MajorUpgradeResult, took_s: float, left: list[str], *, json: bool) -> None:
    upgrade, pause_s = done.upgrade, _write_pause_s(done)
    if json:
        record = {"upgrade": None if upgrade is None else asdict(upgrade), "pause_s": pause_s}
        rest = {"old_backups": done.old_backups, "steps": done.steps, "took_s": round(took_s, 1)}
        print_json({**asdict(done.serving), **record, **rest, "left": left})
        return
    serving = done.serving
    out.print(
        f"{serving.primary} serves with PostgreSQL {serving.version}, and commits wait for "
        f"{' or '.join(serving.synchronous)}; this took {took_s:.0f} s"
    )
    if pause_s is not None:
        out.print(f"During the upgrade, clients were held for {pause_s:.1f} s.")
    if upgrade is not None:
        out.print(
            f"{describe_rollback(upgrade.old_major)} On fresh machines, with postgres_major = "
            f"{upgrade.old_major}: {sh(t'flightmode provision --from-backup --backups-of {done.old_backups}')}"
        )


def _write_pause_s(done: MajorUpgradeResult) -> float | None:
    upgrade = done.upgrade
    if upgrade is None or upgrade.held_wall_s is None or upgrade.released_wall_s is None:
        return None
    return round(upgrade.released_wall_s - upgrade.held_wall_s, 1)


def _format_forecast(found: DowntimeForecast, within_s: float) -> list[str]:
    return [
        *found.describe(),
        f"If the new version is not ready after {within_s:g} s, PostgreSQL {found.old_major} comes "
        "back by itself, with every commit.",
        f"Once it serves, that ends. {describe_rollback(found.old_major)}",
    ]


def _confirm_downtime(give_up_after_s: float | None, found: DowntimeForecast, *, yes: bool, json: bool) -> float:
    """Return the deadline.  Raises NotConfirmed if a long pause is not accepted."""
    within_s = give_up_after_s or found.give_up_after_s
    for line in () if json else _format_forecast(found, within_s):
        err.print(line)
    if found.needs_consent and not yes:
        asks = sys.stdin.isatty() and not json
        if not (asks and typer.confirm("Upgrade anyway?", err=True)):
            text = (
                f"a pause of about {found.pause_s} s needs your consent, because the proxies hold "
                f"clients for only {found.hold_s:g} s. The cluster runs as before"
            )
            raise NotConfirmed(text, hint=f"flightmode upgrade --postgres {found.new_major} --yes")
    return within_s
