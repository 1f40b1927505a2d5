"""`python -m chaos.defects`: what was broken, and what `status` said.

python -m chaos.defects                 all of them, one after the other (root)
python -m chaos.defects --first 9 --last 16     some of them, by number
python -m chaos.defects --keep          leave the cluster as it is at the end

Exit status: 0 each was told before the next; 1 one was not; 2 this machine cannot.
"""

import asyncio
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Annotated, Any

import typer

from chaos import disks
from chaos.defects.causes import ALL, Defect
from chaos.defects.cluster import Ward
from chaos.direct_workload import DirectWorkload
from chaos.lab import KIND, ChaosLab, tear_down
from chaos.no_apt import none_to_look_for
from chaos.restart_dead import start_what_died
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.demo.lab.sweep import remove_dead_runs
from flightmode.errors import FlightmodeError
from flightmode.signals import reset_signals

_BIN = Path("/usr/lib/postgresql/15/bin")
_TOLD_S = 90.0
"""A node looks twice a minute for what changes seldom."""
_GREEN_S = 180.0
_POLL_S = 0.5
_TIMING = MappingProxyType({"stable_after_flap_s": 1.0})


@dataclass(frozen=True, slots=True)
class Row:
    """One defect, and what came of it."""

    defect: str
    after_s: float | None
    """Until it was told; None: it never was."""
    said: str


class NeverGreen(Exception):
    """The cluster is not green although nothing is broken; says what is told."""


def main(
    first: Annotated[int, typer.Option(min=1, help="The number of the first one.")] = 1,
    last: Annotated[int, typer.Option(min=1, help="The number of the last one.")] = len(ALL),
    keep: Annotated[bool, typer.Option(help="Leave the cluster as it is at the end.")] = False,
    postgres: Annotated[Path, typer.Option(help="Where initdb and postgres are.")] = _BIN,
) -> None:
    """Cause single defects on a real cluster, and print what `flightmode status` said of each."""
    for gone in remove_dead_runs(kinds=MappingProxyType({KIND: tear_down})):
        print(f"removed what an earlier run left: {gone.run_id}", file=sys.stderr)
    missing = NamespaceLab.unavailable_reason() or disks.missing()
    if missing is not None:
        print(f"this needs a machine that can do it: {missing}", file=sys.stderr)
        sys.exit(2)
    try:
        with none_to_look_for():
            rows = asyncio.run(_run(ALL[first - 1 : last], first, postgres, keep=keep))
    except (FlightmodeError, NeverGreen) as failure:
        print(failure, file=sys.stderr)
        sys.exit(1)
    sys.exit(0 if all(row.after_s is not None for row in rows) else 1)


async def _run(defects: tuple[Defect, ...], number: int, postgres: Path, *, keep: bool) -> list[Row]:
    logs = Path(".flightmode/defects") / time.strftime("%H%M%S")
    rows: list[Row] = []
    async with ChaosLab((*NODES, APP), with_disks=NODES, logs=logs) as lab:
        if keep:
            lab.keep_after_exit()
        async with DemoCluster(lab, postgres, timing=_TIMING) as cluster:
            for name in NODES:
                await asyncio.to_thread(lab.disks.put_under, name, cluster.directory / name)
            await cluster.start()
            await cluster.make_database()
            async with DirectWorkload({APP: cluster.proxy_conninfo()}, clients=2) as clients:
                await clients.create_tables()
                clients.start()
                ward = Ward(cluster, lab)
                print("| | what was broken | after | what `status` said |\n|---|---|---|---|")
                for each in defects:
                    rows.append(await _one(ward, each))
                    _show(number, rows[-1])
                    number += 1
                await clients.stop()
    return rows


def _show(number: int, row: Row) -> None:
    after = "never" if row.after_s is None else f"{row.after_s:.0f} s"
    print(f"| {number} | {row.defect} | {after} | {row.said} |", flush=True)


async def _one(ward: Ward, defect: Defect) -> Row:
    """Cause it, wait until it is told, and heal it."""
    before = await _green(ward)
    ward.primary = str(before["writes"])
    ward.standby = next(n["name"] for n in before["nodes"] if n["sync"])
    began_s = time.monotonic()
    try:
        await defect.begin(ward)
        told = await _told(ward, defect, began_s)
        after_s = None if told is None else time.monotonic() - began_s
        last = told or await ward.status()
    finally:
        await defect.heal(ward)
    return Row(defect.what, after_s, _words(last, defect))


async def _green(ward: Ward) -> dict[str, Any]:
    """As soon as nothing is lacking.  Raises NeverGreen."""
    until_s, status = time.monotonic() + _GREEN_S, None
    while time.monotonic() < until_s:
        await start_what_died(ward.cluster)
        status = await ward.status()
        if status is not None and status["green"]:
            return status
        await asyncio.sleep(_POLL_S)
    said = "nothing" if status is None else "; ".join(each["what"] for each in status["findings"])
    raise NeverGreen(f"not green after {_GREEN_S:.0f} s although nothing is broken: {said}")


async def _told(ward: Ward, defect: Defect, began_s: float) -> dict[str, Any] | None:
    """Return the first status that reports the defect, and doesn't report two primaries."""
    while time.monotonic() - began_s < _TOLD_S:
        status = await ward.status()
        if status is not None and _tells(status, defect, ward.primary):
            return status
        await asyncio.sleep(_POLL_S)
    return None


def _tells(status: dict[str, Any], defect: Defect, before: str) -> bool:
    codes = {each["code"] for each in status["findings"]}
    primaries = [n for n in status["nodes"] if n["role"] in ("leader", "primary")]
    moved = status["writes"] not in (None, before)
    return not codes.isdisjoint(defect.codes) and len(primaries) == 1 and moved is defect.moves


def _words(status: dict[str, Any] | None, defect: Defect) -> str:
    """Describe the finding that reports the defect, and count the other findings."""
    if status is None:
        return "no node answered"
    ours = [each for each in status["findings"] if each["code"] in defect.codes]
    others = sorted({each["code"] for each in status["findings"]} - set(defect.codes))
    what = "; ".join(f"{each['code']} {each['what']}" for each in ours[:1]) or "nothing of it"
    return f"{what} (also {', '.join(others)})" if others else what


if __name__ == "__main__":
    reset_signals()
    os.environ.setdefault("PYTHONUNBUFFERED", "1")
    typer.run(main)
