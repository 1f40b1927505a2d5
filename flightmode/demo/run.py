"""`flightmode demo`: three nodes on this machine, rehearsed failures, and the ledger at the end."""

import asyncio
import os
import shutil
import signal
from collections.abc import Awaitable
from dataclasses import dataclass
from pathlib import Path

from rich.console import Console

from flightmode.agent.clock import SystemClock
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.failure_scenarios import (
    KILL,
    PARTITION,
    POWER,
    SWITCHOVER,
    FailureScenario,
    ScenarioStage,
    run_scenario,
)
from flightmode.demo.final_report import print_client_errors, print_report
from flightmode.demo.lab.cleanup_record import record_for_directory
from flightmode.demo.lab.lab_interface import Lab
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.demo.lab.sweep import remove_dead_runs
from flightmode.demo.live_view import LiveDisplay, print_unwrapped
from flightmode.demo.load.lost_commit_check import check_ledger
from flightmode.demo.load.proxied_workload import ProxiedWorkload, summarize_errors
from flightmode.demo.restore_dropped_table import drop_and_restore
from flightmode.demo.undo_wrong_update import MISTAKE, update_and_undo
from flightmode.errors import ProgramMissing, RehearsalFailed
from flightmode.model.text.plural import format_count
from flightmode.shell_template import sh

CLIENTS = 16
HOSTS = (*NODES, APP)
_INTERRUPTED = 130
LONGEST_S = 900.0
"""It takes about two minutes, and over five on a slow or busy machine.  The limit is only against a hang."""
_DEBIANS = Path("/usr/lib/postgresql")

_TIMING = {"settle_s": 5.0}
"""All nodes and clients share one machine: if it is busy, half a second is too short."""
_GUARDS = {"crashes_max": 10}
"""The demo kills PostgreSQL itself.  With the default, `drill primary` would wait ten minutes."""


@dataclass(frozen=True, slots=True)
class DemoOptions:
    """The options of `flightmode demo`."""

    bin_dir: Path
    """Where PostgreSQL's programs are."""
    clients: int = CLIENTS
    longest_s: float = LONGEST_S
    keep: bool = False
    namespaces: bool = True
    typed: str = "flightmode"
    """The command by which the user runs Flightmode, for hints."""


def run_demo(wanted: DemoOptions, console: Console) -> int:
    """Run the demo, and return its exit status.  Raises ProgramMissing."""
    _check_programs(wanted.bin_dir)
    for each in remove_dead_runs():
        console.print(f"removed what an earlier run left: {each.run_id}")
    missing = NamespaceLab.unavailable_reason() if wanted.namespaces else "not wanted"
    lab: Lab = NamespaceLab(HOSTS) if missing is None else LoopbackLab(HOSTS)
    if missing is not None:
        console.print(f"on loopback, without the partition rehearsal ({missing})")
    try:
        return asyncio.run(_run_until_interrupted(lab, console, wanted))
    except KeyboardInterrupt, asyncio.CancelledError:
        console.print("interrupted" if wanted.keep else "interrupted; everything was removed")
        return _INTERRUPTED
    except RehearsalFailed as error:
        console.print(str(error), style="red", markup=False)
        print_unwrapped(console, f"  hint: {error.hint_text}")
        return 1


def newest_postgres_bin_dir() -> Path:
    """Where Debian puts the programs of PostgreSQL: of the newest version that is installed."""
    found = [each for each in _DEBIANS.glob("*/bin/postgres") if each.parts[-3].isdecimal()]
    newest = max(found, key=lambda each: int(each.parts[-3]), default=_DEBIANS / "15/bin/postgres")
    return newest.parent


def _check_programs(bin_dir: Path) -> None:
    """Raise ProgramMissing, with the command that installs everything that is missing."""
    packages = {
        "postgresql": (bin_dir / "postgres").exists(),
        "etcd-server": shutil.which("etcd") is not None,
        "pgbackrest": shutil.which("pgbackrest") is not None,
        "gcc": shutil.which("gcc") is not None,
        "libc6-dev": Path("/usr/include/stdlib.h").exists(),
    }
    missing = " ".join(name for name, there in packages.items() if not there)
    if missing:
        text = f"the demo needs programs that are not installed: {missing}"
        raise ProgramMissing(text, hint=f"apt-get install {missing}")


async def _run_until_interrupted(lab: Lab, console: Console, wanted: DemoOptions) -> int:
    """Run the demo, and take everything down on Ctrl-C, SIGTERM or a closed terminal."""
    task = asyncio.current_task()
    assert task is not None
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        # Under `nohup`, SIGHUP stays ignored.
        if signal.getsignal(number) is not signal.SIG_IGN:
            loop.add_signal_handler(number, task.cancel)
    async with lab:
        if wanted.keep:
            lab.keep_after_exit()
        try:
            kept_promises = await await_with_timeout(wanted.longest_s, _play_scenarios(lab, console, wanted))
        finally:
            # Print this after an interruption or a failure too, when the user wants to investigate.
            if wanted.keep:
                _print_kept_lab_help(console, lab, wanted.typed)
    return 0 if kept_promises else 1


async def await_with_timeout(longest_s: float, playing: Awaitable[bool]) -> bool:
    """Return the result of `playing`.  Raises RehearsalFailed after `longest_s`."""
    try:
        async with asyncio.timeout(longest_s) as bound:
            return await playing
    except Exception as error:
        if not bound.expired():
            raise
        # Whatever was being started then may end in an error of its own.
        text = f"the demo did not end within {longest_s:g} s"
        raise RehearsalFailed(text, hint="flightmode demo --keep") from error


async def _play_scenarios(lab: Lab, console: Console, wanted: DemoOptions) -> bool:
    clock = SystemClock()
    async with (
        DemoCluster(lab, wanted.bin_dir, backups=True, timing=_TIMING, guards=_GUARDS, drills=wanted.keep) as cluster,
        LiveDisplay(console, clock) as picture,
    ):
        cluster.write_operator_toml()
        picture.add_message(f"starting three nodes; their files are in {cluster.directory}")
        await cluster.start()
        await cluster.make_database()
        clients = format_count(wanted.clients, "client writes", "clients write")
        picture.add_message(f"{clients} through the proxy beside them")
        async with ProxiedWorkload(cluster.proxy_conninfo(), writers=wanted.clients, clock=clock) as workload:
            await workload.create_tables()
            workload.start()
            picture.start_drawing(cluster, workload)
            stage = ScenarioStage(cluster, workload, clock, picture.add_message)
            results = [await run_scenario(each, stage) for each in _select_scenarios(lab)]
            picture.add_message("somebody drops a table")
            brought = await drop_and_restore(cluster, clock)
            picture.add_message(f"somebody forgets a WHERE: {MISTAKE}")
            undone = await update_and_undo(cluster, clock)
            await workload.stop()
            picture.add_message("counting the ledger")
            verdict = check_ledger(
                workload.history, await workload.read_ledger_rows(), imbalance=await workload.read_imbalance()
            )
    print_report(console, results, verdict, brought, undone)
    # This includes the errors between the rehearsals.
    print_client_errors(console, workload.faults)
    planned = [each.errors for each in results if each.title == SWITCHOVER.title and each.errors]
    is_calm = summarize_errors(workload.faults).is_every_outcome_known and all(
        each.is_failure_hidden for each in planned
    )
    return verdict.is_consistent and is_calm and brought.has_all_rows


def _print_kept_lab_help(console: Console, lab: Lab, typed: str) -> None:
    toml = lab.scratch_dir / "cluster" / "operator.toml"
    run_id = record_for_directory(lab.scratch_dir).run_id
    # What root made through sudo is root's.
    sudo = "sudo " if "SUDO_USER" in os.environ else ""
    print_unwrapped(console, f"kept: {sh(t'{typed:raw} status --config {toml}')}")
    drill = sh(t"{sudo:raw}{typed:raw} drill --all --config {toml}")
    print_unwrapped(console, f"rehearse failures on it: {drill}")
    print_unwrapped(console, f"remove it, and nothing else: {sudo}{typed} demo --remove {run_id}")


def _select_scenarios(lab: Lab) -> list[FailureScenario]:
    all_of_them = [SWITCHOVER, KILL, POWER, PARTITION]
    return [each for each in all_of_them if lab.partitions or each is not PARTITION]
