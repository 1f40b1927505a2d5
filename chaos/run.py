"""One run: rounds of faults on a cluster with clients.  Each lasts until the cluster is healthy."""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from types import MappingProxyType
from typing import NamedTuple

import aiohttp

from chaos.clients import Clients
from chaos.history import Done, Recorder, Round, StateSeen, Way
from chaos.lab import ChaosLab
from chaos.nemeses.nemesis import Scene
from chaos.restart_dead import start_what_died
from chaos.schedule import Plan, Strike, commits_go_on, takes_hosts
from chaos.storage import Storage
from flightmode.agent.clock import Clock
from flightmode.config.derived.derived_values import api_url
from flightmode.demo.cluster.cluster import DemoCluster, DemoClusterState
from flightmode.demo.cluster.host_names import DATABASES, NODES
from flightmode.errors import FlightmodeError
from flightmode.pki import client_context
from flightmode.provision.rollout.reconcile_etcd_members import promote_learners

TIMING = MappingProxyType({"stable_after_flap_s": 1.0})
"""The default timing, except that a standby that comes back is trusted sooner."""
WHOLE_S = 90.0
"""How long the cluster may need to be healthy after a healing:
I9's 30 s, plus a clone if needed."""
WRITES_S = 40.0
"""How long a fault that leaves two hosts alone may keep all commits waiting: I9's 30 s, and a slow
machine."""
_LOOK_S = 0.1
_RESTART_S = 1.0
_ASK = aiohttp.ClientTimeout(total=3.0)


class Stuck(Exception):
    """The cluster did not recover.  The message says what the run waited for."""


@dataclass(frozen=True, slots=True)
class Stage:
    """The cluster, the clients and the tools that a round uses."""

    cluster: DemoCluster
    lab: ChaosLab
    clients: Clients
    recorder: Recorder
    clock: Clock
    say: Callable[[str], None]
    storage: Storage | None = None
    """The backup storage, in runs that make backups."""


class _Struck(NamedTuple):
    strike: Strike
    scene: Scene
    done: Done


class Run:
    """Runs the rounds, and records each change of the cluster's state."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._picture: DemoClusterState | None = None
        self._changed_s = 0.0
        self._watching: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start to watch the store, and wait until the cluster is healthy and clients write."""
        self._watching = asyncio.create_task(self._watch())
        await self._whole_again(self._stage.clock.now_s())

    async def stop(self) -> None:
        """Stop watching the store."""
        if self._watching is not None:
            self._watching.cancel()
            await asyncio.gather(self._watching, return_exceptions=True)

    async def play(self, plan: Plan) -> Round:
        """Run one round.  A stuck cluster is reported in the result's `failure`, not raised."""
        stage, clock = self._stage, self._stage.clock
        assert self._picture is not None
        primary, standby = self._picture.state.leader, self._picture.standby_name
        began_s, struck, failure = clock.now_s(), list[_Struck](), ""
        try:
            await self._strike(plan, primary, standby, struck)
            await asyncio.sleep(plan.hold_s)
            await self._commits_go_on(plan, struck)
        except (Stuck, FlightmodeError) as stuck:
            failure = str(stuck)
        healed_s = clock.now_s()
        try:
            await self._heal(struck)
            healed_s = clock.now_s()
            if not failure:
                await self._whole_again(healed_s)
        except (Stuck, FlightmodeError) as stuck:
            failure = failure or str(stuck)
        done = Round(
            plan.number,
            tuple(each.done for each in struck),
            began_s,
            healed_s,
            clock.now_s(),
            WHOLE_S,
            failure,
        )
        stage.recorder.round(done)
        return done

    # ---------------------------------------------------------------- a round

    async def _strike(self, plan: Plan, primary: str, standby: str, struck: list[_Struck]) -> None:
        stage = self._stage
        for number, strike in enumerate(plan.strikes):
            if number:
                await asyncio.sleep(plan.second_after_s)
            who = (strike.role, primary, standby)
            scene = Scene(stage.cluster, stage.lab, *who, strike.dice, stage.storage)
            nemesis = strike.nemesis
            stage.say(f"round {plan.number}: {nemesis.name} of the {strike.role}, {scene.node}")
            # Record the fault first, so that a half-done one is healed too.
            struck.append(_Struck(strike, scene, Done(nemesis.name, strike.role, scene.node)))
            note = await nemesis.begin(scene)
            struck[-1] = struck[-1]._replace(done=Done(nemesis.name, strike.role, scene.node, note))

    async def _commits_go_on(self, plan: Plan, struck: list[_Struck]) -> None:
        """Wait for a commit during the fault, if two of the three hosts are healthy."""
        if not commits_go_on([each.strike for each in struck]):
            return
        await self._restart_fences(struck)
        struck_s = self._stage.clock.now_s() - plan.hold_s
        await self._until(
            partial(self._answered, Way.DIRECT, struck_s),
            f"a commit while only {struck[0].scene.node} is struck",
            WRITES_S,
        )

    async def _restart_fences(self, struck: list[_Struck]) -> None:
        """Restart killed fences, as systemd would.  Only a fence can kill a frozen PostgreSQL."""
        gone = {each.scene.node for each in struck if takes_hosts(each.strike.nemesis)}
        killed = {each.scene.node for each in struck if each.strike.nemesis.name == "kill-fence"}
        for name in killed - gone:
            if self._stage.cluster.find_process(name, "fence").returncode is not None:
                await self._stage.cluster.start_fence(name)

    async def _heal(self, struck: list[_Struck]) -> None:
        """End the faults, and start what died."""
        anew = [each.scene.node for each in struck if each.strike.nemesis.name == "etcd-data"]
        # An etcd member can only rejoin once the network is back.
        for each in sorted(struck, key=lambda s: s.strike.nemesis.name == "etcd-data"):
            await each.strike.nemesis.heal(each.scene)
        await self._start_what_died()
        if anew:
            # Without its vote the next member to fail would cost the majority.
            cluster = self._stage.cluster
            await promote_learners(cluster.etcd_members, cluster.config, anew, WHOLE_S)

    async def _start_what_died(self) -> None:
        await start_what_died(self._stage.cluster)
        if self._stage.storage is not None:
            await self._start_backups(self._stage.storage)

    async def _start_backups(self, storage: Storage) -> None:
        cluster = self._stage.cluster
        for name in DATABASES:
            if cluster.find_process(name, "steward").returncode is not None:
                await cluster.start_steward(name)
        if storage.ended:
            await storage.start()

    async def _whole_again(self, since_s: float) -> None:
        """Wait until etcd, each node and the clients all show a healthy cluster."""
        until_s, supervising = since_s + WHOLE_S, asyncio.create_task(self._supervise())
        try:
            await self._whole_until(since_s, until_s)
        finally:
            supervising.cancel()
            await asyncio.gather(supervising, return_exceptions=True)

    async def _supervise(self) -> None:
        """Restart dead processes once a second, as systemd would."""
        while True:
            await asyncio.sleep(_RESTART_S)
            await self._start_what_died()

    async def _whole_until(self, since_s: float, until_s: float) -> None:
        def left_s() -> float:
            return max(0.1, until_s - self._stage.clock.now_s())

        await self._until(lambda: self._changed_s > since_s, "the leader's renewal", left_s())
        while True:
            await self._until(self._is_whole, "primary and synchronous standby", left_s())
            whole_s = self._stage.clock.now_s()
            for way in (Way.DIRECT, Way.PROXY):
                answered = partial(self._answered, way, whole_s)
                await self._until(answered, f"a commit by {way}", left_s())
            ill = await self._ill()
            if not ill and self._is_whole():
                break
            if left_s() <= 0.1:
                raise Stuck(f"waited {WHOLE_S:.0f} s for {ill or 'the cluster to stay whole'}")
            await asyncio.sleep(_LOOK_S)

    def _answered(self, way: Way, since_s: float) -> bool:
        return self._stage.clients.answered_s[way] > since_s

    def _is_whole(self) -> bool:
        return self._picture is not None and self._picture.is_healthy

    async def _ill(self) -> str:
        """Return the names of the nodes whose /health fails.  Empty if there are none."""
        operator = self._stage.cluster.directory / "operator"
        tls = client_context(operator, "client")
        connector = aiohttp.TCPConnector(ssl=tls)
        async with aiohttp.ClientSession(connector=connector, timeout=_ASK) as session:
            answers = await asyncio.gather(*(self._health(session, name) for name in NODES))
        return ", ".join(name for name, well in zip(NODES, answers, strict=True) if not well)

    async def _health(self, session: aiohttp.ClientSession, name: str) -> bool:
        try:
            async with session.get(f"{api_url(self._stage.cluster.config, name)}/health") as answer:
                return answer.status == 200
        except aiohttp.ClientError, TimeoutError:
            return False

    # ---------------------------------------------------------------- what the store says

    async def _until(self, holds: Callable[[], bool], what: str, within_s: float) -> None:
        until_s = time.monotonic() + within_s
        while not holds():
            if self._watching is not None and self._watching.done():
                # The watcher ends only through a bug.  Raise its exception.
                self._watching.result()
            if time.monotonic() > until_s:
                raise Stuck(f"waited {within_s:.0f} s in vain for {what}; {self.told()}")
            await asyncio.sleep(_LOOK_S / 4)

    async def _watch(self) -> None:
        known: tuple[object, ...] = ()
        renewal = None
        while True:
            picture = await self._stage.cluster.read_state()
            if picture is not None:
                self._picture, state = picture, picture.state
                now_s = self._stage.clock.now_s()
                if state.renewal != renewal:
                    renewal, self._changed_s = state.renewal, now_s
                if (seen := (state.term, state.leader, str(state.mode), state.sync)) != known:
                    known = seen
                    self._stage.recorder.state(StateSeen(now_s, *seen))
            await asyncio.sleep(_LOOK_S)

    def told(self) -> str:
        """Describe the last known state of the cluster."""
        if self._picture is None:
            return "the store has not told anything yet"
        state = self._picture.state
        members = "; ".join(
            f"{m.name}: {m.run}{' streaming' if m.streaming else ''}"
            f"{f', job {m.job}' if m.job else ''}{f', {m.problem}' if m.problem else ''}"
            for m in self._picture.members.values()
        )
        return f"term {state.term}, leader {state.leader}, {state.mode} {state.sync}; {members}"
