"""Measures what the machines of an idle cluster send to each other, and what one write adds.  It needs root.

    ./dev bench idle_traffic [--seconds 60] [--against CHECKOUT [--rounds 3]]

Three nodes and an application's machine run in network namespaces, with backups to a directory and
with alerts.  The switch counts IP packets with their headers.  After the idle time, one write makes
the steward end a segment.  A month has 30 days.  CPU time is in percent of one core.

`--against` names another checkout with its own .venv.  This file then measures both in turns, and
shows each median with the lowest and the highest figure.
"""

import asyncio
import json
import os
import sys
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from statistics import median
from typing import Annotated

import typer

from bench.footprint.idle import POSTGRES, find_processes, read_spent
from bench.harness import clean_exit
from bench.harness.other_checkout import ROOT, Figures, measure_checkout, write_figures
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.config_files import chown_to_node_user
from flightmode.demo.cluster.host_names import APP, NODES, WITNESS
from flightmode.demo.lab.namespace_lab import LabNetwork, NamespaceLab
from flightmode.demo.lab.run_commands import run
from flightmode.polling import Poll
from tests.contract.notify_servers import NtfyServer

MONTH_S = 30 * 86400
LEAST_SHOWN = 0.05
METER = """
table bridge traffic {
  set flows { type ipv4_addr . ipv4_addr . inet_service . inet_service; size 65535; flags dynamic; }
  chain forward {
    type filter hook forward priority 1; policy accept;
    meta l4proto { tcp, udp } update @flows { ip saddr . ip daddr . th sport . th dport counter }
  }
}
"""


class MeteredLab(NamespaceLab):
    """A lab whose switch counts the bytes of each connection."""

    @property
    def network(self) -> LabNetwork:
        return self._wiring

    def start_meter(self) -> None:
        run([*self._wiring.enter_namespace_argv(self._wiring.switch), "nft", "-f", "-"], stdin=METER)

    def read_meter(self, roles: Mapping[str, str], services: Mapping[int, str]) -> Figures:
        """Return the bytes so far: of each sender, and of each of its peers and services."""
        inside = self._wiring.enter_namespace_argv(self._wiring.switch)
        listed = json.loads(run([*inside, "nft", "--json", "list set bridge traffic flows"]))
        names = defaultdict(lambda: "outside", {self.hosts[host].address: role for host, role in roles.items()})
        sent = defaultdict[str, float](float)
        for each in listed["nftables"][-1]["set"]["elem"]:
            source, target, *ports = each["elem"]["val"]["concat"]
            service = next((f"{services[x]} {x}" for x in ports if x in services), "other")
            for key in ("all machines", f"{names[source]}, all", f"{names[source]} to {names[target]}, {service}"):
                sent[key] += each["elem"]["counter"]["bytes"]
        return sent


def main(
    seconds: Annotated[float, typer.Option(help="The idle time.", min=10, max=1800)] = 60.0,
    against: Annotated[Path | None, typer.Option(help="A checkout to compare with.", exists=True)] = None,
    rounds: Annotated[int, typer.Option(help="Runs of each side.", min=1, max=20)] = 3,
    into: Annotated[Path | None, typer.Option(hidden=True)] = None,
) -> None:
    """The traffic of a cluster that does nothing."""
    if (reason := NamespaceLab.unavailable_reason()) is not None:
        raise SystemExit(reason)
    if into is not None:
        write_figures(into, asyncio.run(_measure(seconds)))
    elif against is None:
        _print_table({ROOT: [asyncio.run(_measure(seconds))]})
    else:
        runs: dict[Path, list[Figures]] = {against.resolve(): [], ROOT: []}
        try:
            for at in range(rounds):
                for side in reversed(runs) if at % 2 else runs:
                    print(f"round {at + 1} of {rounds}: {side}, load {os.getloadavg()[0]:.1f}", file=sys.stderr)
                    runs[side].append(measure_checkout(side, __file__, f"--seconds={seconds}"))
        finally:
            _print_table({side: some for side, some in runs.items() if some})


def _print_table(runs: Mapping[Path, list[Figures]]) -> None:
    print("| |", " | ".join(f"{side}, {len(some)} runs" for side, some in runs.items()), "|")
    print("|---|" + "---:|" * len(runs))
    for key in sorted({key for some in runs.values() for each in some for key in each}):
        sides = [[each.get(key, 0.0) for each in some] for some in runs.values()]
        if max(map(max, sides)) >= LEAST_SHOWN:
            print(f"| {key} |", " | ".join(f"{median(x):.1f} ({min(x):.1f} to {max(x):.1f})" for x in sides), "|")


@asynccontextmanager
async def _start_cluster(lab: MeteredLab) -> AsyncIterator[DemoCluster]:
    """Start it, and wait for the first backup."""
    repository = lab.scratch_dir / "repository"
    repository.mkdir()
    chown_to_node_user(repository)
    backups = f'[backup]\nkind = "directory"\npath = "{repository}"\nrehearse_every_days = 0\n'
    async with NtfyServer().serve(lab.network.entrance) as url:
        people = {"owner": f"{url.replace('http', 'ntfy')}/owner"}
        async with DemoCluster(lab, POSTGRES, backups=backups, people=people) as cluster:
            await cluster.start()
            await _do_first_vacuum(cluster)
            await _wait_for_files(repository, "backup/*/*F/backup.manifest", 1)
            # The steward ends one more segment when it has learned of the backup.
            await asyncio.sleep(20)
            yield cluster


async def _do_first_vacuum(cluster: DemoCluster) -> None:
    """Otherwise autovacuum would write WAL within the idle time, once."""
    leader = (await cluster.wait_until(lambda now: now.is_healthy, "a whole cluster")).state.leader
    vacuum = ("ANALYZE", "VACUUM FREEZE")
    await cluster.run_sql_as_superuser(leader, *vacuum, r"\connect template1", *vacuum)


def _count_files(directory: Path, pattern: str) -> int:
    return len([*directory.glob(pattern)])


async def _wait_for_files(directory: Path, pattern: str, count: int) -> None:
    async for _ in Poll(120, 0.5):
        if _count_files(directory, pattern) >= count:
            return
    raise RuntimeError(f"the backups got no new {pattern}")


def _name_services(cluster: DemoCluster) -> dict[int, str]:
    settings = cluster.config.nodes[WITNESS].model_dump()
    return {port: key.removesuffix("_port") for key, port in settings.items() if key.endswith("_port")}


async def _measure(for_s: float) -> Figures:
    async with MeteredLab((*NODES, APP)) as lab, _start_cluster(lab) as cluster:
        lab.start_meter()
        whole = await cluster.wait_until(lambda now: now.is_healthy, "a whole cluster")
        roles = {whole.state.leader: "primary", whole.standby_name: "standby", WITNESS: "witness", APP: "application"}
        ours = {(roles[node], what): x for node in NODES for what, x in find_processes(cluster, node).items()}
        services, figures = _name_services(cluster), defaultdict[str, float](float)
        repository, segments = lab.scratch_dir / "repository", "archive/*/*/*/*-*"

        spent = {key: read_spent(key[1], each).cpu_s for key, each in ours.items()}
        first, began_s = lab.read_meter(roles, services), time.monotonic()
        await asyncio.sleep(for_s)
        idle, idle_s = lab.read_meter(roles, services), time.monotonic() - began_s
        for (role, what), each in ours.items():
            for key in (what, "all"):
                figures[f"CPU, %: {role}, {key}"] += (read_spent(what, each).cpu_s - spent[role, what]) / idle_s * 100
        rates = {key: (sent - first[key]) / idle_s for key, sent in idle.items()}
        figures |= {f"idle, GB a month: {key}": rate * MONTH_S / 1e9 for key, rate in rates.items()}

        stored = _count_files(repository, segments)
        await cluster.run_sql_as_superuser(whole.state.leader, "COMMENT ON DATABASE postgres IS 'written'")
        await _wait_for_files(repository, segments, stored + 1)
        last, write_s = lab.read_meter(roles, services), time.monotonic() - began_s - idle_s
        for key in (each for each in rates if ", postgres" in each or ", wal" in each):
            added = last[key] - idle[key] - rates[key] * write_s
            figures[f"one write a minute adds, GB a month: {key}"] = added * MONTH_S / 60 / 1e9
        if (await cluster.wait_until(lambda now: now.is_healthy, "a whole cluster")).state.term != whole.state.term:
            raise RuntimeError("the cluster has failed over while it was measured")
        return figures


if __name__ == "__main__":
    clean_exit.run(main)
