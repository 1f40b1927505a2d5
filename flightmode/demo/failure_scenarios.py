"""The failures that the demo causes.  Each is followed until the cluster has healed by itself."""

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

from flightmode.agent.clock import Clock
from flightmode.demo.cluster.api_client import request_switchover, wait_until_healthy
from flightmode.demo.cluster.cluster import DemoCluster, DemoClusterState
from flightmode.demo.cluster.host_names import NODES, WITNESS
from flightmode.demo.lab.kill_processes import is_alive
from flightmode.demo.load.lost_commit_check import CommitAttempt, CommitOutcome, WriteGap, longest_write_gap
from flightmode.demo.load.proxied_workload import ClientErrorSummary, ProxiedWorkload, summarize_errors
from flightmode.errors import RehearsalFailed
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.polling import Poll

_WRITES_AGAIN_S = 60.0
_BACK_S = 90.0
_FENCED_S = 20.0


@dataclass(frozen=True, slots=True)
class ScenarioResult:
    """What a rehearsal showed.  Times in seconds."""

    title: str
    before: str
    after: str
    fault_s: float
    """When the fault began, on the stage's clock."""
    whole_s: float
    """When the cluster was healthy again."""
    gap: WriteGap
    """The longest stretch in which no client got a commit acknowledged."""
    back_s: float
    """The time from the fault, or from its end, until the old primary was a promotable standby."""
    acknowledged: int
    unknown: int
    rejected: int
    note: str = ""
    errors: ClientErrorSummary | None = None
    """What clients behind the proxy saw; None without a proxy."""

    @property
    def write_gap_s(self) -> float:
        return self.gap.length_s


class WritingClients(Protocol):
    """Clients that write, such as `ProxiedWorkload`."""

    @property
    def history(self) -> list[CommitAttempt]: ...


@dataclass(frozen=True, slots=True)
class ScenarioStage:
    """The cluster and the clients that a rehearsal runs against."""

    cluster: DemoCluster
    workload: WritingClients
    clock: Clock
    say: Callable[[str], None]


Fault = Callable[[ScenarioStage, str], Awaitable[str]]
"""Does the damage to the named primary; returns a remark for the table."""


@dataclass(frozen=True, slots=True)
class FailureScenario:
    """A fault, and what is done to end it once the cluster has got over it."""

    title: str
    fault: Fault
    heal: Fault | None = None
    fails_over: bool = True
    """Whether another node must lead afterwards.  If not, leader and term must stay the same."""
    lasts_s: float = 0.0
    """How long the fault lasts before it is healed."""


async def run_scenario(rehearsal: FailureScenario, stage: ScenarioStage) -> ScenarioResult:
    """Run one failure, starting and ending with a healthy cluster.  Raises RehearsalFailed."""
    cluster, clock = stage.cluster, stage.clock
    start = await cluster.wait_until(lambda p: p.is_healthy, "a healthy cluster")
    await _wait_for_commit_after(stage, clock.now_s())
    before, term = start.state.leader, start.state.term
    stage.say(f"{rehearsal.title}: {before} is the primary of term {term}")
    fault_s = clock.now_s()
    notes = [await rehearsal.fault(stage, before)]
    if rehearsal.fails_over:
        serving = await cluster.wait_until(
            lambda p: p.state.term > term and _is_leader_serving(p), "another primary", _WRITES_AGAIN_S
        )
        stage.say(f"{serving.state.leader} leads term {serving.state.term}: {serving.state.reason}")
    await asyncio.sleep(max(0.0, fault_s + rehearsal.lasts_s - clock.now_s()))
    await _wait_for_commit_after(stage, clock.now_s())
    healed_s = fault_s
    if rehearsal.heal is not None:
        notes.append(await rehearsal.heal(stage, before))
        healed_s = clock.now_s()
    whole = await cluster.wait_until(lambda p: p.is_healthy, "a healthy cluster again", _BACK_S)
    if not rehearsal.fails_over and (whole.state.leader, whole.state.term) != (before, term):
        raise RehearsalFailed(f"{rehearsal.title}: needless failover: {whole.state.reason}")
    ended_s = clock.now_s()
    stage.say(f"a standby can take over again after {ended_s - healed_s:.1f} s")
    window = [a for a in stage.workload.history if a.ended_s >= fault_s]
    gap = longest_write_gap(stage.workload.history, fault_s=fault_s, until_s=ended_s)
    note = "; ".join(note for note in notes if note)
    return ScenarioResult(
        rehearsal.title,
        before,
        whole.state.leader,
        fault_s,
        ended_s,
        gap,
        ended_s - healed_s,
        _count_outcome(window, CommitOutcome.ACKNOWLEDGED),
        _count_outcome(window, CommitOutcome.UNKNOWN),
        _count_outcome(window, CommitOutcome.REJECTED),
        note,
        _summarize_client_errors(stage.workload, fault_s),
    )


def _summarize_client_errors(writers: WritingClients, since_s: float) -> ClientErrorSummary | None:
    if not isinstance(writers, ProxiedWorkload):
        return None
    return summarize_errors([fault for fault in writers.faults if fault.at_s >= since_s])


def _is_leader_serving(picture: DemoClusterState) -> bool:
    leader = picture.members.get(picture.state.leader)
    return leader is not None and leader.run is PostgresRunState.PRIMARY and leader.term == picture.state.term


def _count_outcome(window: list[CommitAttempt], outcome: CommitOutcome) -> int:
    return sum(attempt.outcome is outcome for attempt in window)


async def _wait_for_commit_after(stage: ScenarioStage, moment_s: float) -> None:
    """Wait until a commit that ended after the moment was acknowledged."""
    async for _ in Poll(_WRITES_AGAIN_S, 0.02, late_try=False, now_s=stage.clock.now_s):
        newest = reversed(stage.workload.history[-200:])
        if any(a.outcome is CommitOutcome.ACKNOWLEDGED and a.ended_s > moment_s for a in newest):
            return
    raise RehearsalFailed(f"no commit was acknowledged for {_WRITES_AGAIN_S:.0f} s")


# ------------------------------------------------------------------ the faults


async def switchover(stage: ScenarioStage, primary: str) -> str:
    """Request a planned switchover to the standby."""
    target = next(name for name in stage.cluster.policy.database_nodes if name != primary)
    await request_switchover(stage.cluster, target)
    return ""


async def kill_postmaster(stage: ScenarioStage, primary: str) -> str:
    """`kill -9` of the postmaster."""
    os.kill(stage.cluster.postmaster_pid(primary), signal.SIGKILL)
    return ""


async def power_off_primary(stage: ScenarioStage, primary: str) -> str:
    """Kill everything on the primary's host at once."""
    await stage.cluster.lab.power_off(primary)
    return ""


async def power_on_primary(stage: ScenarioStage, primary: str) -> str:
    """The host boots again."""
    await stage.cluster.power_on(primary)
    return ""


async def partition_primary(stage: ScenarioStage, primary: str) -> str:
    """The primary's host is cut off from everybody, and goes on running."""
    await stage.cluster.lab.isolate_host(primary)
    return ""


async def reconnect_primary(stage: ScenarioStage, primary: str) -> str:
    """Reconnect the old primary, but only after its own fence has stopped it."""
    pid = stage.cluster.find_postmaster_pid(primary)
    async for _ in Poll(_FENCED_S, 0.02, now_s=stage.clock.now_s):
        if pid is None or not is_alive(pid):
            break
    else:
        raise RehearsalFailed(f"the cut off primary {primary} was not fenced")
    stage.say(f"{primary} was stopped by its own fence; joining the network again")
    await stage.cluster.lab.reconnect_host(primary)
    return "fenced itself"


async def freeze_postmaster(stage: ScenarioStage, primary: str) -> str:
    """Send SIGSTOP to the postmaster.  Open sessions continue, but new logins hang."""
    os.kill(stage.cluster.postmaster_pid(primary), signal.SIGSTOP)
    return ""


async def power_off_standby(stage: ScenarioStage, primary: str) -> str:
    """The host of the standby loses its power."""
    await stage.cluster.lab.power_off(_standby_name(stage, primary))
    return ""


async def power_on_standby(stage: ScenarioStage, primary: str) -> str:
    """Boot the standby's host again."""
    await stage.cluster.power_on(_standby_name(stage, primary))
    return ""


def _standby_name(stage: ScenarioStage, primary: str) -> str:
    return next(name for name in stage.cluster.policy.database_nodes if name != primary)


async def power_off_witness(stage: ScenarioStage, primary: str) -> str:
    """The witness loses its power."""
    await stage.cluster.lab.power_off(WITNESS)
    return ""


async def power_on_witness(stage: ScenarioStage, primary: str) -> str:
    """Boot the witness again."""
    await stage.cluster.power_on(WITNESS)
    return ""


async def kill_etcd(stage: ScenarioStage, primary: str) -> str:
    """`kill -9` of every member of etcd."""
    for name in NODES:
        process = stage.cluster.find_process(name, "etcd")
        process.kill()
        await process.wait()
    return ""


async def restart_etcd(stage: ScenarioStage, primary: str) -> str:
    """Start all members of etcd again, with the data that they have."""
    for name in NODES:
        await stage.cluster.start_etcd(name)
    return ""


async def kill_agent(stage: ScenarioStage, primary: str) -> str:
    """`kill -9` of the primary's agent, as a bad upgrade would do it."""
    process = stage.cluster.find_process(primary, "agent")
    process.kill()
    await process.wait()
    return ""


async def restart_agent(stage: ScenarioStage, primary: str) -> str:
    """Start the agent again, and wait until it has seen a live standby.

    Until then it would restart a dead PostgreSQL in place,
    and not hand over to a node that may be dead.
    """
    cluster, standby = stage.cluster, _standby_name(stage, primary)
    await cluster.start_agent(primary)
    await wait_until_healthy(cluster, primary)
    first = await cluster.wait_until(lambda p: standby in p.members, "the standby's record")
    await cluster.wait_until(lambda p: p.members[standby] != first.members[standby], "a newer one")
    return ""


SWITCHOVER = FailureScenario("planned switchover", switchover)
KILL = FailureScenario("kill -9 of the postmaster", kill_postmaster)
POWER = FailureScenario("power loss of the primary's host", power_off_primary, power_on_primary)
PARTITION = FailureScenario("partition of the primary", partition_primary, reconnect_primary)
HUNG = FailureScenario("SIGSTOP of the postmaster", freeze_postmaster)
STANDBY_LOST = FailureScenario(
    "power loss of the standby's host", power_off_standby, power_on_standby, fails_over=False, lasts_s=6.0
)
WITNESS_LOST = FailureScenario(
    "power loss of the witness", power_off_witness, power_on_witness, fails_over=False, lasts_s=6.0
)
ETCD_LOST = FailureScenario("all of etcd gone for a minute", kill_etcd, restart_etcd, fails_over=False, lasts_s=60.0)
AGENT_LOST = FailureScenario("kill -9 of the primary's agent", kill_agent, restart_agent, fails_over=False, lasts_s=1.0)
