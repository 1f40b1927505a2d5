"""Draws the timeline of a rehearsed fault from what the cluster itself has recorded.

The sources are each agent's journal, each PostgreSQL's log and the proxy's log.  All of them run on
one machine, so their clocks agree.  A host that loses its power also loses its last lines.
"""

import json
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from chaos.lab import ChaosLab
from flightmode.agent.clock import Clock
from flightmode.agent.journal_replay import read_journal_records
from flightmode.config.derived.derived_values import locations_of
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, DATABASES
from flightmode.demo.failure_scenarios import ScenarioResult
from flightmode.demo.load.lost_commit_check import WriteGap

_WIDTH = 110
_OF_POSTGRES = re.compile(r"(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d+) \S+ \[\d+\] \w{5} LOG:  (.*)")


@dataclass(frozen=True, slots=True)
class Event:
    """One line of a timeline."""

    wall_s: float
    source: str
    what: str


def timeline(cluster: DemoCluster, result: ScenarioResult, clock: Clock) -> str:
    """Return what happened from the fault until the cluster was healthy, one event a line.

    Each line has the milliseconds since the fault, and those since the line before it.  A bar marks
    the lines within the write gap.
    """
    ahead_s = time.time() - clock.now_s()
    fault_s, whole_s = result.fault_s + ahead_s, result.whole_s + ahead_s
    from_s, to_s = result.gap.from_s + ahead_s, result.gap.to_s + ahead_s
    events = [each for each in _recorded(cluster) if fault_s <= each.wall_s <= whole_s]
    events += [
        Event(fault_s, "bench", "THE FAULT"),
        Event(from_s, "clients", "THE LAST COMMIT BEFORE THE GAP"),
        Event(to_s, "clients", "THE FIRST COMMIT AFTER THE GAP"),
        Event(whole_s - result.back_s, "bench", "THE RETURN BEGINS"),
        Event(whole_s, "bench", "A STANDBY CAN TAKE OVER"),
    ]
    title = f"{result.title}: gap {result.write_gap_s:.3f} s, back after {result.back_s:.1f} s"
    return _drawn(title, events, fault_s, WriteGap(from_s, to_s))


def around(cluster: DemoCluster, gap: WriteGap, clock: Clock) -> str:
    """Return what happened in a gap that no fault explains, and in the second before it."""
    ahead_s = time.time() - clock.now_s()
    wall = WriteGap(gap.from_s + ahead_s, gap.to_s + ahead_s)
    events = [each for each in _recorded(cluster) if wall.from_s - 1 <= each.wall_s <= wall.to_s]
    return _drawn(f"no commit for {gap.length_s:.3f} s", events, wall.from_s, wall)


def _drawn(title: str, events: list[Event], fault_s: float, gap: WriteGap) -> str:
    lines, from_s, to_s = [title], gap.from_s, gap.to_s
    before_s = min(fault_s, from_s)
    for each in sorted(events, key=lambda each: each.wall_s):
        bar = "|" if from_s <= each.wall_s <= to_s else " "
        times = f"{(each.wall_s - fault_s) * 1e3:7.0f} {(each.wall_s - before_s) * 1e3:+6.0f}"
        lines.append(f"{times} {bar} {each.source:14s} {each.what[:_WIDTH]}")
        before_s = each.wall_s
    return "\n".join(lines)


def _recorded(cluster: DemoCluster) -> Iterator[Event]:
    for node in DATABASES:
        places = locations_of(cluster.config, node)
        yield from _decisions(node, places.state_dir / "journal.jsonl")
        yield from _of_postgres(node, places.postgres_log)
        yield from _logged(f"{node} agent", _log_of(cluster, node, "agent"))
        yield from _logged(f"{node} steward", _log_of(cluster, node, "steward"))
    yield from _logged("proxy", _log_of(cluster, APP, "proxy"))


def _log_of(cluster: DemoCluster, host: str, process: str) -> Path:
    log = cluster.directory / host / f"{process}.log"
    return cluster.lab.moved(host, log) if isinstance(cluster.lab, ChaosLab) else log


def _decisions(node: str, journal: Path) -> Iterator[Event]:
    """Yield each decision at the time it was made, with the time that its observation took."""
    for _, record in read_journal_records(journal):
        view, decision = record.view, record.decision
        actions = " ".join(type(action).__name__ for action in decision.actions)
        looked = f"looked for {(view.now_s - view.looked_s) * 1e3:.0f} ms"
        yield Event(view.wall_s, f"{node} decides", f"{decision.rule} [{actions}] ({looked})")


def _of_postgres(node: str, log: Path) -> Iterator[Event]:
    for line in _lines(log):
        if found := _OF_POSTGRES.match(line):
            yield Event(datetime.fromisoformat(found[1]).timestamp(), f"{node} postgres", found[2])


def _logged(source: str, log: Path) -> Iterator[Event]:
    """Yield the JSON lines of a log.  The API and the data path write other lines into it too."""
    for line in _lines(log):
        if not (line.startswith("{") and line.endswith("}")):
            continue
        said = json.loads(line)
        if "timestamp" in said and "event" in said:
            wall_s = datetime.fromisoformat(said.pop("timestamp")).timestamp()
            said.pop("level", None)
            yield Event(wall_s, source, " ".join(map(str, (said.pop("event"), *said.values()))))


def _lines(log: Path) -> list[str]:
    return log.read_text(errors="replace").splitlines() if log.exists() else []
