"""The demo's UPDATE without WHERE, which `changes` finds and `undo` repairs."""

from dataclasses import dataclass

from flightmode.agent.clock import Clock
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.restore_dropped_table import run_flightmode, run_sql
from flightmode.errors import RehearsalFailed

MISTAKE = "UPDATE ledger SET sequence = -1"
"""It ruins every row of the ledger, so the ledger's check also proves the repair."""


@dataclass(frozen=True, slots=True)
class UndoDemoResult:
    """The result of the undo."""

    rows: int
    found_s: float
    repaired_s: float


async def update_and_undo(cluster: DemoCluster, clock: Clock) -> UndoDemoResult:
    """Make the mistake and undo it, while clients write to the same table.

    The cluster must have a backup.  Raises RehearsalFailed.
    """
    leader = (await cluster.wait_until(lambda p: p.is_healthy, "a healthy cluster")).state.leader
    await run_sql(cluster, leader, MISTAKE)
    began_s = clock.now_s()
    asked = ("--table", "ledger", "--since", "5 minutes ago", "--limit", "1")
    found = (await run_flightmode(cluster, "changes", "--node", leader, *asked))["transactions"]
    found_s = clock.now_s()
    if not found or not (rows := found[0]["changes"][0]["updated"]):
        raise RehearsalFailed("the UPDATE was not found", hint="flightmode demo --keep")
    await run_flightmode(cluster, "undo", found[0]["id"], "--node", leader, "--yes")
    return UndoDemoResult(rows, found_s - began_s, clock.now_s() - found_s)
