"""Measures the CPU time and memory of each of our processes in an idle cluster.

    ./dev bench idle [--minutes 2] [--settle 20] [--against COMMIT [--rounds 2]]

Three nodes on loopback with backups, and nobody who writes.  Processor time is in percent of one
core, over all the time; memory is PSS: what several processes share counts once.  `switches` is how
often a second the process was woken.  `postgres` is the postmaster with all its children.

`--against` runs that commit's Python and this tree's in turns, one cluster at a time, and shows the
medians.  Both use this tree's Rust and libraries.  It exits with 1 if a node has grown too much.
Each side runs its own copy of this file, because the names in demo/ change.  So keep `--one-side` and run.json stable.
"""

import asyncio
import compileall
import json
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from dataclasses import astuple, dataclass
from pathlib import Path
from statistics import median
from typing import Annotated

import psutil
import typer
from rich.console import Console
from rich.table import Table

from bench.harness import clean_exit
from bench.harness.other_checkout import ROOT, require_code_of, run_child
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import DATABASES, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab

FOLDERS = ("flightmode", "bench")
POSTGRES = Path("/usr/lib/postgresql/15/bin")
GOALS = {"agent": "1.5 %"}
MOST_GROWTH_CPU, MOST_GROWTH_BYTES = 0.005, 30e6
ROLES = ("primary", "standby", "witness")


@dataclass(frozen=True, slots=True)
class Spent:
    """By one process since it began, or in one second."""

    cpu_s: float
    switches: float
    memory_bytes: int


Run = dict[tuple[str, str], Spent]
"""What each process spent in a second, by its node's role and its name."""


def main(
    minutes: Annotated[float, typer.Option(min=0.1, max=60)] = 2.0,
    settle: Annotated[float, typer.Option(help="Seconds until it counts.", min=0)] = 20.0,
    against: Annotated[str | None, typer.Option(help="A commit to compare with.")] = None,
    rounds: Annotated[int, typer.Option(help="Runs of each side.", min=1, max=20)] = 2,
    one_side: Annotated[Path | None, typer.Option(hidden=True)] = None,
) -> None:
    """The price of a cluster that does nothing."""
    if against is not None:
        old, new = _in_turns(against, rounds, [f"--minutes={minutes}", f"--settle={settle}"])
        raise typer.Exit(0 if _compare(against, old, new) else 1)
    if one_side is not None:
        require_code_of(one_side)
    run = asyncio.run(_measure(minutes * 60, settle))
    if one_side is not None:
        rows = [(*key, *astuple(spent)) for key, spent in run.items()]
        (one_side / "run.json").write_text(json.dumps(rows))
        return
    table = _table(f"idle for {minutes * 60:.0f} s", "cpu", "switches", "memory", "goal")
    for (role, what), spent in run.items():
        figures = (
            f"{spent.cpu_s:.2%}",
            f"{spent.switches:.0f}/s",
            f"{spent.memory_bytes / 1e6:.0f} MB",
        )
        table.add_row(role, what, *figures, GOALS.get(what, ""), end_section=what == "all")
    Console().print(table)


def _in_turns(commit: str, rounds: int, options: list[str]) -> tuple[list[Run], list[Run]]:
    """Measure copies of both sides.  Each round reverses the order, so a drift hits both alike."""
    with tempfile.TemporaryDirectory(prefix="idle-") as room:
        Path(room).chmod(0o755)
        old, new = Path(room, "old"), Path(room, "new")
        _copy_both(commit, old, new)
        runs: dict[Path, list[Run]] = {old: [], new: []}
        for at in range(rounds):
            for side in (new, old) if at % 2 else (old, new):
                print(f"round {at + 1} of {rounds}: the {side.name} code", flush=True)
                runs[side].append(_run_of(side, options))
        return runs[old], runs[new]


def _copy_both(commit: str, old: Path, new: Path) -> None:
    packed = subprocess.run(["git", "archive", commit, *FOLDERS], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if packed.returncode:
        raise typer.BadParameter(f"git can't read {commit}", param_hint="--against")
    old.mkdir()
    subprocess.run(["tar", "-x"], cwd=old, input=packed.stdout, check=True)
    left_out = shutil.ignore_patterns("__pycache__", "*.so")
    for folder in FOLDERS:
        shutil.copytree(ROOT / folder, new / folder, ignore=left_out)
    for side in (old, new):
        for native in (ROOT / "flightmode").glob("*.so"):
            (side / "flightmode" / native.name).symlink_to(native)
        # A process that compiles its modules keeps more memory than an installed one.
        compileall.compile_dir(side / "flightmode", quiet=1)


def _run_of(side: Path, options: list[str]) -> Run:
    (program,) = side.glob("bench/**/idle.py")
    run_child(side, [sys.executable, str(program), *options, f"--one-side={side}"])
    rows = json.loads((side / "run.json").read_text())
    return {(role, what): Spent(*figures) for role, what, *figures in rows}


def _compare(commit: str, old: list[Run], new: list[Run]) -> bool:
    """Print both sides, and return whether every node is within the goal."""
    title = f"idle: {commit}, then this tree; the spread is between the runs of one side"
    table, too_large = _table(title, "cpu", "growth", "spread", "memory, MB", "growth"), []
    # An older commit may lack a process.
    old = [dict.fromkeys(new[0], Spent(0.0, 0, 0)) | run for run in old]
    for key in new[0]:
        cpus = [[run[key].cpu_s for run in side] for side in (old, new)]
        cpu, new_cpu = map(median, cpus)
        size, new_size = (median(run[key].memory_bytes for run in side) for side in (old, new))
        table.add_row(
            *key,
            f"{cpu:.2%} {new_cpu:.2%}",
            f"{new_cpu - cpu:+.2%}",
            f"{max(max(each) - min(each) for each in cpus):.2%}" if len(new) > 1 else "",
            f"{size / 1e6:.0f} {new_size / 1e6:.0f}",
            f"{(new_size - size) / 1e6:+.1f}",
            end_section=key[1] == "all",
        )
        is_over = new_cpu - cpu > MOST_GROWTH_CPU or new_size - size > MOST_GROWTH_BYTES
        if is_over and key[1] == "all":
            too_large.append(key[0])
    Console().print(table)
    goal = f"{MOST_GROWTH_CPU:.1%} of a core and {MOST_GROWTH_BYTES / 1e6:.0f} MB"
    print(f"Nodes that grew by more than the goal of {goal}: {', '.join(too_large) or 'none'}")
    return not too_large


def _table(title: str, *figures: str) -> Table:
    table = Table("node", "process", title=title, title_justify="left")
    for heading in figures:
        table.add_column(heading, justify="right")
    return table


async def _measure(for_s: float, settle_s: float) -> Run:
    async with LoopbackLab(NODES) as lab, DemoCluster(lab, POSTGRES, backups=True) as cluster:
        await cluster.start()
        (witness,) = {*NODES} - {*DATABASES}
        await cluster.start_steward(witness)
        # The first backup, and what else is done once.
        await asyncio.sleep(settle_s)
        state = (await cluster.wait_until(lambda now: now.is_healthy, "a whole cluster", 60)).state
        assert state is not None
        (standby,) = {*DATABASES} - {state.leader}
        nodes = zip(ROLES, (state.leader, standby, witness), strict=True)
        ours = {role: find_processes(cluster, node) for role, node in nodes}
        before = {(r, what): read_spent(what, each) for r in ROLES for what, each in ours[r].items()}
        began_s = time.monotonic()
        await asyncio.sleep(for_s)
        took_s, run = time.monotonic() - began_s, Run()
        for role in ROLES:
            for what, process in ours[role].items():
                now, then = read_spent(what, process), before[role, what]
                cpu_s, switches = now.cpu_s - then.cpu_s, now.switches - then.switches
                run[role, what] = Spent(cpu_s / took_s, switches / took_s, now.memory_bytes)
            columns = zip(*(astuple(run[role, what]) for what in ours[role]), strict=True)
            run[role, "all"] = Spent(*map(sum, columns))
        return run


def find_processes(cluster: DemoCluster, node: str) -> dict[str, psutil.Process]:
    """A node's processes.  The API is a child of its agent."""
    started = ("agent", "steward", "etcd", "wal", *(("fence",) if node in DATABASES else ()))
    found = {what: psutil.Process(cluster.find_process(node, what).pid) for what in started}
    (found["api"],) = found["agent"].children()
    if node in DATABASES:
        found["postgres"] = psutil.Process(cluster.postmaster_pid(node))
    return found


def read_spent(what: str, process: psutil.Process) -> Spent:
    if not process.is_running():
        raise RuntimeError(f"the {what} has ended while it was measured")
    cpu_s, switches, memory_bytes = 0.0, 0, 0
    for each in (process, *(process.children() if what == "postgres" else ())):
        with suppress(psutil.NoSuchProcess):
            times = each.cpu_times()
            # A backend that has ended counts for its postmaster.
            cpu_s += sum(times[:4] if what == "postgres" else times[:2])
            switches += each.num_ctx_switches().voluntary
            memory_bytes += each.memory_full_info().pss
    return Spent(cpu_s, switches, memory_bytes)


if __name__ == "__main__":
    clean_exit.run(main)
