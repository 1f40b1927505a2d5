"""One run: the cluster comes up, things go wrong, everything heals, the history is judged."""

import asyncio
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from random import Random

import structlog

from flightmode.decide.detect_leader_host_loss import survivable_stall_s
from flightmode.model.cluster.cluster_state import CommitMode, RequestKind
from flightmode.model.cluster.policy import Policy
from simulator import checkers, rare_faults, schedule, witness_faults
from simulator import conditions as weather
from simulator.checkers import Violation
from simulator.conditions import Weather
from simulator.fault import Fault
from simulator.fault_plan import Faults
from simulator.forgetful_disks import (
    ForgetfulDisks,
    draw_power_cut,
    is_absent_node_awaited,
    is_person_needed,
)
from simulator.history import UNTOLD, Calm, Healed, History, Standing, Struck
from simulator.host import WALL_S
from simulator.loop import VirtualLoop
from simulator.lost_answer_faults import unheard
from simulator.old_data import start_old_data_expiry
from simulator.single_fault import ELECTION_S, LASTS_S, has_died_in_renewal, single
from simulator.world import POLICY, THREE, World

_UP_S = 15.0
"""By then a cluster without faults is in mode sync."""
_LOOK_S = 0.5
_LIVENESS_S = 62.0
_FAST = 0.75
"""How many runs have the fast path; the others meet what only the ttl keeps safe."""
_THREE = 0.2
"""How many have a third database node, and no witness."""
_FORCED = 0.3
"""How many of the longer runs with a witness begin with a forced failover."""
_BACKUPS = 0.5
"""How many have backups."""
_WITNESS = 0.3
"""How many of those with a witness send it WAL, and wait for it in mode solo."""
_POWER_CUT = 0.15
"""In how many runs all machines lose power, in place of the other faults."""
_SILENT_MACHINE_S = 60.0
"""How long a leader that has booted waits for a machine that may have the only copy of a commit."""
_QUIET_S = 3.0
_SWITCHED_S = 3.0
_CALM_S = 32.0
"""Longer than a flapping standby is kept out, and than a request stays open."""
_THEN = ("switchover", "calm", "one fault", "switchover", "", "one fault")
"""By turns, since each takes its time."""


@dataclass(frozen=True)
class Plan:
    """What a run is made of; from the seed, or by hand."""

    seed: int
    weather: Weather
    faults: tuple[Fault, ...]
    lasts_s: float = 60.0
    left_out: str = ""
    """Who stays away when the others are healed: a node, or "leader" or "standby" …"""
    left_out_by: str = "power"
    """… and how: power | cut."""
    fast: bool = True
    """A lost host is replaced as soon as two nodes miss it, and not after the ttl."""
    three: bool = False
    """The witness's place is taken by a third database node, under its name."""
    then: str = ""
    """What follows once the cluster is healthy again: a "switchover", "calm", or "one fault"."""
    after: tuple[Fault, ...] = ()
    """… which is this, from that moment on …"""
    within_s: float = 0.0
    """How long that one fault may stop writes, however long it lasts."""
    backups: bool = False
    """Whether a standby may get WAL from backups."""
    witness: bool = False
    """Whether the witness gets WAL, and commits wait for it in mode solo."""
    stable_for_s: float = POLICY.stable_for_s
    """The setting of that name.  It shifts all that follows the cluster's start."""

    @property
    def policy(self) -> Policy:
        policy = _policy(fast=self.fast, three=self.three)
        return replace(policy, backups=self.backups, wait_for_witness=self.witness, stable_for_s=self.stable_for_s)


def _policy(*, fast: bool, three: bool) -> Policy:
    policy = THREE if three else POLICY
    return policy if fast else replace(policy, suspect_after_s=0.0)


@dataclass
class Result:
    """How it went."""

    plan: Plan
    history: History
    virtual_s: float = 0.0
    violations: list[Violation] = field(default_factory=list)


def plan_of(seed: int, *, slow: bool = False) -> Plan:
    """The plan that a seed stands for; `slow`: a lost leader is always waited for to the ttl."""
    plan = _add_witness(_draw_plan(seed, slow=slow))
    dice = Random(f"{seed} disk")
    if dice.random() >= _POWER_CUT:
        return plan
    faults = draw_power_cut(dice, _UP_S + 8.0, has_witness_wal=plan.witness)
    lasts_s = dice.choice((45.0, 70.0))
    return replace(plan, faults=tuple(fault for fault in faults if fault.at_s < lasts_s), lasts_s=lasts_s)


def _add_witness(plan: Plan) -> Plan:
    """Let some plans send WAL to the witness, and add its faults."""
    seed = plan.seed
    dice = Random(f"{seed} witness")
    if plan.three or dice.random() >= _WITNESS:
        return plan
    faults = sorted((*plan.faults, *witness_faults.draw_faults(dice, _UP_S, plan.lasts_s)), key=lambda one: one.at_s)
    if (forcing := Random(f"{seed} forced")).random() < _FORCED and plan.lasts_s > _UP_S + 30.0:
        faults = sorted((*faults, *witness_faults.draw_forced_failover(forcing, _UP_S)), key=lambda one: one.at_s)
    faults += witness_faults.draw_overflow(Random(f"{seed} overflow"), _UP_S, plan.lasts_s) if plan.backups else ()
    plan = replace(plan, witness=True, faults=tuple(sorted(faults, key=lambda one: one.at_s)))
    if plan.then != "one fault":
        return plan
    after, within_s = witness_faults.draw_last_story(dice, plan.policy)
    return replace(plan, after=after, within_s=within_s)


def _draw_plan(seed: int, *, slow: bool) -> Plan:
    dice = Random(f"{seed} plan")
    lasts_s = dice.choice((20.0, 40.0, 70.0))
    # Now and then things go wrong before the cluster is up.
    begin_s = 0.5 if dice.random() < 0.15 else _UP_S
    until_s = _UP_S + lasts_s
    # Drawn apart, so that the rest of a plan is the same with and without it.
    apart = Random(f"{seed} fast")
    fast = not slow and apart.random() < _FAST
    muffled = schedule.muffled(apart, _UP_S, until_s) if fast else ()
    retimed = schedule.retimed(Random(f"{seed} retimed"), _UP_S, until_s)
    three = Random(f"{seed} third").random() < _THREE
    swapped = schedule.exchanged(Random(f"{seed} exchanged"), _UP_S, until_s) if three else ()
    struck = schedule.struck(Random(f"{seed} blow"), _UP_S, until_s)
    rare = rare_faults.rarely(Random(f"{seed} rare"), _UP_S, until_s)
    set_by_others = rare_faults.meddled(Random(f"{seed} meddled"), _UP_S, until_s)
    lost = unheard(Random(f"{seed} unheard"), _UP_S, until_s)
    kind, faults = weather.drawn(dice), schedule.drawn(dice, begin_s, until_s)
    bad = Random(f"{seed} bad")
    kind = replace(kind, held=bad.choice((0.0, 0.5, 1.0)), recovery_s=bad.choice((0.0,) * 9 + (13.0,)))
    backups = Random(f"{seed} backups")
    keeps = backups.random() < _BACKUPS
    kind = replace(kind, backups_away=backups.choice((0.0, 0.0, 0.5)))
    lacking = rare_faults.lacking(backups, _UP_S, until_s) if keeps else ()
    faults = (
        *faults,
        *muffled,
        *retimed,
        *swapped,
        *struck,
        *rare,
        *rare_faults.draw_refusals(Random(f"{seed} logins"), _UP_S, until_s),
        *lost,
        *set_by_others,
        *lacking,
    )
    then = _THEN[seed % len(_THEN)]
    after: tuple[Fault, ...] = ()
    within_s = 0.0
    if then == "one fault":
        policy = _policy(fast=fast, three=three)
        after, within_s = single(Random(f"{seed} single"), policy)
    return Plan(
        seed,
        kind,
        # Nothing goes wrong any more once everything is healed.
        tuple(sorted((each for each in faults if each.at_s < until_s), key=lambda one: one.at_s)),
        until_s,
        dice.choice(("", "leader", "leader", "standby", "wit")),
        dice.choice(("power", "cut")),
        fast,
        three,
        then,
        after,
        within_s,
        keeps,
    )


def run(plan: Plan) -> Result:
    """Play it and judge it.  Repeatable: the same plan gives the same history."""
    result = Result(plan, History())
    with _quiet(), _uncollected(), asyncio.Runner(loop_factory=VirtualLoop) as runner:
        result.virtual_s = runner.run(_play(plan, result.history))
    result.violations = checkers.judge(result.history, plan.policy)
    return result


async def _play(plan: Plan, history: History) -> float:
    world = World(plan.seed, plan.weather, history, plan.policy)
    nemesis = witness_faults.WitnessFaults(world, has_backups=plan.backups) if plan.witness else ForgetfulDisks(world)
    start_old_data_expiry(world)
    world.start()
    nemesis.plan(plan.faults)
    await asyncio.sleep(plan.lasts_s)
    await _heal_two(world, nemesis, plan)
    nemesis.heal()
    if await _recover(world):
        await _go_on(world, nemesis, plan)
    # A leader that waits for a person has started no primary, so it has lost nothing yet.
    standing = {} if is_person_needed(world, away="") else world.servers
    for name, server in standing.items():
        history.add(Standing(world.loop.time(), name, world.rows_of(server), world.state))
    ended_s = world.loop.time()
    for node in world.nodes.values():
        node.kill_agent()
    await asyncio.sleep(0)
    return ended_s


async def _heal_two(world: World, nemesis: Faults, plan: Plan) -> None:
    """All but one come back (I9); not when that one alone holds what was acknowledged."""
    away = nemesis.who(plan.left_out)
    state = world.state
    if not away or state is None or _alone(world, away):
        return
    if any(server.data is None for name, server in world.servers.items() if name != away):
        return
    nemesis.heal()
    nemesis.leave_out(away, plan.left_out_by)
    await _recover(world, without=away)


def _alone(world: World, away: str) -> bool:
    """It may hold what nobody else does, and it is for nobody else to take the term from it.

    Not if it was given the term and did nothing in it; nor if its agent, which lives, can see that
    nothing of that can be promoted.
    """
    state, fence = world.state, world.nodes[away].fence
    alone = state is not None and state.mode is CommitMode.SOLO and state.leader == away
    hung = fence is not None and fence.hung and world.hosts[away].up
    return alone and not world.untaken and not (world.unserved and hung)


def _alone_away(world: World, away: str) -> bool:
    """Whether a pending swap made the absent node the only one that may lead.

    Also true if a person passed it over: it serves its clients until it learns of that.
    """
    state = world.state
    return _alone(world, away) or (state is not None and away in state.passed_over)


async def _go_on(world: World, nemesis: Faults, plan: Plan) -> None:
    """Play the plan's last part.

    A healthy cluster does what a person asks, and nothing by itself.
    """
    then = plan.then
    if world.pause_until_wall_s() is not None:
        return
    for server in world.servers.values():
        # What still lies in wait for a promotion.
        server.wedged = server.cut_short = False
    if then == "one fault":
        await _one_fault(world, nemesis, plan)
    elif then == "switchover":
        world.ask(RequestKind.SWITCHOVER, None, whole=True)
        await asyncio.sleep(_SWITCHED_S)
        await _recover(world)
    elif then == "calm":
        now_s = world.loop.time()
        world.history.add(Calm(now_s, now_s + _CALM_S))
        await asyncio.sleep(_CALM_S)


async def _one_fault(world: World, nemesis: Faults, plan: Plan) -> None:
    # This is the only condition of a run that the healing doesn't reset.
    world.weather.recovery_s = 0.0
    now_s = world.loop.time()
    nemesis.plan(tuple(replace(fault, at_s=now_s + fault.at_s) for fault in plan.after))
    what = " + ".join(map(str, plan.after))
    within_s = plan.within_s
    if world.state is not None and len(world.state.crashes_wall_s) >= plan.policy.crashes_max:
        # Then a start in its place is tried before another node takes over (S10).
        within_s += plan.policy.start_patience_s
    if world.etcd.leader in {nemesis.who(fault.node) for fault in plan.after}:
        within_s += ELECTION_S
    leader = nemesis.who("leader")
    within_s += _longer_wait_s(world, plan, leader)
    await asyncio.sleep(LASTS_S)
    if has_died_in_renewal(world.history, plan.after, leader):
        within_s += plan.policy.renew_every_s
    world.history.add(Struck(now_s, now_s + LASTS_S, what, within_s))
    nemesis.heal()
    if world.pause_until_wall_s() is None:
        await _recover(world)


def _longer_wait_s(world: World, plan: Plan, leader: str | None) -> float:
    """How much later a lost leader may be replaced, because the other nodes have seen a host stand still."""
    losses = (fault for fault in plan.after if fault.kind in ("power", "cut", "freeze") and not fault.other)
    if not plan.fast or not any(fault.node == "leader" for fault in losses):
        return 0.0
    policy = plan.policy
    observers = (node.heartbeats for node in world.nodes.values() if node.heartbeats and node.name != leader)
    stalls_s = (stall.lasted_s for heartbeats in observers for stall in heartbeats.received_heartbeats().stalls)
    longest_s = max((each_s for each_s in stalls_s if each_s <= policy.ttl_s), default=0.0)
    return max(0.0, min(2 * longest_s, survivable_stall_s(policy)) - policy.suspect_after_s)


async def _recover(world: World, without: str = "") -> bool:
    """Until all is well for a while, or the time for it is over; whether it is."""
    loop = world.loop
    now_s, pause_wall_s = loop.time(), world.pause_until_wall_s()
    paused_s = 0.0 if pause_wall_s is None else pause_wall_s - WALL_S + POLICY.pause_grace_s
    from_s = max(now_s, paused_s)
    world.history.add(Healed(now_s, from_s, without))
    # What was acknowledged before says nothing of what is served now.
    world.served.clear()
    well_since_s: float | None = None
    has_waited = False
    while loop.time() < from_s + _LIVENESS_S:
        await asyncio.sleep(_LOOK_S)
        look = world.look(without)
        if without and _alone_away(world, without):
            world.history.add(Healed(loop.time(), loop.time(), without=UNTOLD))
            return False
        if without and not has_waited and is_absent_node_awaited(world, without):
            has_waited = True
            from_s += _SILENT_MACHINE_S
            world.history.add(Healed(loop.time(), loop.time(), without=UNTOLD))
            world.history.add(Healed(loop.time(), from_s, without))
        world.history.add(look)
        well = look.served and look.routed if without else look.whole
        well_since_s = (well_since_s or loop.time()) if well else None
        if well_since_s is not None and loop.time() - well_since_s >= _QUIET_S:
            return True
    if is_person_needed(world, without):
        world.history.add(Healed(loop.time(), loop.time(), without=UNTOLD))
    return False


@contextmanager
def _uncollected() -> Iterator[None]:
    """What a run remembers only grows: looking through it for cycles again and again takes a tenth
    of the time, and finds next to nothing."""
    before = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if before:
            gc.enable()


@contextmanager
def _quiet() -> Iterator[None]:
    """The agents' own log lines say nothing that the story doesn't."""
    before = structlog.get_config()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    try:
        yield
    finally:
        structlog.configure(**before)
