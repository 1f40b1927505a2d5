"""Applies a run's faults at their times.

The plan is a list, drawn from the seed or written out.
"""

from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.fault import Fault
from simulator.history import Restored
from simulator.host import WALL_S
from simulator.major_directories import restore
from simulator.node import CLUSTER, SimNode
from simulator.processes import PRIMARY, STANDBY
from simulator.store import Moods
from simulator.store_faults import StoreFaults
from simulator.world import APP, NODES

# A machine that stood still for this time must not continue as if it had not (S1).
_JUMP_S = 1.0
# The number of steps in which a link gets slower.
_STEPS = 20


class Faults(StoreFaults):
    """Lets them happen, and undoes them."""

    def heal(self) -> None:
        """Everything works again."""
        for each in list(self._undo):
            each()
        world = self._world
        world.network.repair_all()
        world.etcd.moods = Moods()
        world.etcd.full = False
        world.etcd.hold = lambda _: None
        world.etcd.held = None
        world.etcd.down.clear()
        world.weather.copy_fails = world.weather.start_fails = 0.0
        world.weather.promote_slow = world.weather.recovery_slow = 0.0
        world.weather.slow_flush = world.weather.checkpointer_busy = 0.0
        for server in world.servers.values():
            # Only one of the faults that wait for a promotion may still strike,
            # not one after the other.
            server.cut_short &= not server.wedged
        for node in world.nodes.values():
            if node.fence is not None:
                node.fence.told = lambda: None
            node.host.thaw()
            node.feed()
            node.power_on()
            if node.fence is not None:
                node.fence.come_back()
            node.start_agent()
        world.etcd.look()
        world.tell("FAULT", "everything is healed")

    # ------------------------------------------------------------------ each kind

    def _kill_postgres(self, fault: Fault, node: str) -> None:
        server = self._world.nodes[node].server
        if server is not None:
            server.kill_postmaster()

    def _kill_postgres_in_a_look(self, fault: Fault, node: str) -> None:
        """When its agent looks next; right after that etcd may be slow for a moment (`amount`)."""
        server = self._world.servers[node]
        slow = Fault(0.0, "store slow", "", 0.6, amount=fault.amount)

        def dies() -> None:
            if fault.amount:
                self._soon(0.012, slow)

        server.doomed = dies
        self._for(fault, lambda: setattr(server, "doomed", None))

    def _power(self, fault: Fault, node: str) -> None:
        sim = self._world.nodes[node]
        if not sim.host.up:
            return
        sim.power_off()
        self._world.etcd.look()

        def back() -> None:
            sim.power_on()
            self._world.etcd.look()

        self._for(fault, back)

    def _cut(self, fault: Fault, node: str) -> None:
        """Full, from everybody; or of one pair; `one way` in one direction of it."""
        others = [self.who(fault.other)] if fault.other else [*NODES, APP]
        self._cut_links([(node, each) for each in others if each != node], fault, both=True)

    def _one_way(self, fault: Fault, node: str) -> None:
        others = [self.who(fault.other)] if fault.other else [*NODES, APP]
        self._cut_links([(node, each) for each in others if each != node], fault, both=False)

    def _cut_links(self, pairs: list[tuple[str, str]], fault: Fault, *, both: bool) -> None:
        network = self._world.network
        links = [*pairs, *((b, a) for a, b in pairs)] if both else pairs
        for link in links:
            network.cut(*link)

        def repair() -> None:
            for link in links:
                network.repair(*link)

        self._for(fault, repair)

    def _slow_link(self, fault: Fault, node: str) -> None:
        slow = self._world.network.slow
        slow[node] = fault.amount
        self._for(fault, lambda: slow.pop(node, None))

    def _narrow_link(self, fault: Fault, node: str) -> None:
        """It takes `amount` megabytes of WAL a second."""
        narrow = self._world.network.narrow
        narrow[node] = fault.amount * (1 << 20)
        self._for(fault, lambda: narrow.pop(node, None))

    def _write_much(self, fault: Fault, node: str) -> None:
        """`amount` megabytes at once."""
        self._world.servers[node].write_much(int(fault.amount))

    def _write_at_the_end(self, fault: Fault, node: str) -> None:
        """`amount` megabytes, by sessions that are ended as it stops."""
        server = self._world.servers[node]
        server.last_mb = int(fault.amount)
        self._for(fault, lambda: setattr(server, "last_mb", 0))

    def _slower_link(self, fault: Fault, node: str) -> None:
        """By and by: from nothing to `amount`, and then well again at once."""
        slow, loop = self._world.network.slow, self._world.loop
        slow[node] = 0.0

        def grow() -> None:
            if node in slow:
                slow[node] += fault.amount / _STEPS
                loop.call_later(fault.lasts_s / _STEPS, grow)

        grow()
        self._for(fault, lambda: slow.pop(node, None))

    def _double_packets(self, fault: Fault, node: str) -> None:
        doubled = self._world.network.doubled
        doubled[node] = fault.amount
        self._for(fault, lambda: doubled.pop(node, None))

    def _end_agent(self, fault: Fault, node: str) -> None:
        """It is told to end, as for another version, which takes so long to begin."""
        sim = self._world.nodes[node]
        sim.end_agent()
        self._for(fault, sim.start_agent)

    def _kill_agent(self, fault: Fault, node: str) -> None:
        sim = self._world.nodes[node]
        sim.kill_agent()
        self._for(fault, sim.start_agent)

    def _retime(self, fault: Fault, node: str) -> None:
        """Restart the agent with `timing.ttl_s = amount`,
        and later with the others' value again."""
        sim = self._world.nodes[node]

        def restart(ttl_s: float) -> None:
            sim.ttl_s = ttl_s
            sim.kill_agent()
            sim.start_agent()

        restart(fault.amount)
        self._for(fault, lambda: restart(self._world.policy.ttl_s))

    def _exchange(self, fault: Fault, node: str) -> None:
        """The others' flightmode.toml does not have it any more, one after the other; until later.

        Its own agent is not told, and goes on as before.
        """
        others = [each for name, each in self._world.nodes.items() if name != node]
        going = {node}

        def restart(sim: SimNode) -> None:
            sim.unknown = frozenset(going)
            sim.kill_agent()
            sim.start_agent()

        def stays() -> None:
            going.clear()
            for sim in others:
                restart(sim)

        for number, sim in enumerate(others):
            self._world.loop.call_later(number * fault.amount, restart, sim)
        self._for(fault, stays)

    def _hang_agent(self, fault: Fault, node: str) -> None:
        sim = self._world.nodes[node]
        sim.hang_agent()
        self._for(fault, sim.resume_agent)

    def _namesake(self, fault: Fault, node: str) -> None:
        """Another machine, bare, is brought up under this node's name."""
        twin = self._world.twin(node)
        twin.start_agent()
        self._for(fault, twin.kill_agent)

    def _starve(self, fault: Fault, node: str) -> None:
        sim = self._world.nodes[node]
        sim.starve()
        self._for(fault, sim.feed)

    def _hang_fence(self, fault: Fault, node: str) -> None:
        """SIGSTOP for the fence alone."""
        fence = self._world.nodes[node].fence
        if fence is not None:
            fence.hung = True
            self._for(fault, self._world.nodes[node].feed)

    def _kill_fence(self, fault: Fault, node: str) -> None:
        fence = self._world.nodes[node].fence
        if fence is not None and self._world.nodes[node].host.up:
            fence.die(fault.lasts_s)

    def _lose_answers(self, fault: Fault, node: str) -> None:
        """Lose the answers to the fraction `amount` of the calls to the node's PostgreSQL and
        fence."""
        answers = self._world.servers[node].answers
        answers.lost = fault.amount
        self._for(fault, answers.lose_no_more)

    def _lose_answer(self, fault: Fault, node: str) -> None:
        """Lose the answer to the next action of kind `other`, which runs `amount` later,
        or never (-1)."""
        answers = self._world.servers[node].answers
        answers.lose_next(fault.other, fault.amount)
        self._for(fault, answers.lose_no_more)

    def _hang_postmaster(self, fault: Fault, node: str) -> None:
        """SIGSTOP for the postmaster alone."""
        self._sicken(fault, node, "hung")

    def _refuse_logins(self, fault: Fault, node: str) -> None:
        """New logins fail with the SQLSTATE `other`."""
        data = self._world.servers[node].data
        if data is not None:
            data.refusal = fault.other
            self._for(fault, lambda: setattr(data, "refusal", ""))

    def _stall_disk(self, fault: Fault, node: str) -> None:
        """Nothing that is written gets to the disk: not of Postgres, and not of etcd beside it."""
        host, etcd = self._world.hosts[node], self._world.etcd
        self._sicken(fault, node, "stalled")
        host.stalled = True
        etcd.look()

        def back() -> None:
            host.stalled = False
            etcd.look()

        self._for(fault, back)

    def _fill_disk(self, fault: Fault, node: str) -> None:
        server = self._world.nodes[node].server
        if server is not None:
            server.full_since_s = self._world.loop.time()
            self._for(fault, lambda: setattr(server, "full_since_s", None))

    def _cramp_disk(self, fault: Fault, node: str) -> None:
        """PostgreSQL lives on, and can make no table larger."""
        self._sicken(fault, node, "cramped")

    def _fail_receivers(self, fault: Fault, node: str) -> None:
        """There is no room for WAL: each receiver connects, and ends before it has taken any."""
        server = self._world.nodes[node].server
        if server is not None:
            server.receivers_last_s = fault.amount
            self._for(fault, lambda: setattr(server, "receivers_last_s", None))

    def _outgrow(self, fault: Fault, node: str) -> None:
        """Its primary was started with more connections than it has: it replays no more."""
        server = self._world.servers[node]
        server.outgrown = server.state == STANDBY

    def _override_names(self, fault: Fault, node: str) -> None:
        """ALTER SYSTEM SET synchronous_standby_names = `other`, and a reload; RESET later.

        A superuser who does that on a replaced primary is outside the fault model.
        """
        server = self._world.servers[node]
        if server.state == PRIMARY and self._world.state is not None and self._world.state.leader != node:
            return

        def reload(names: tuple[str, ...] | None) -> None:
            server.foreign_names = names
            if server.state in (PRIMARY, STANDBY):
                server.sessions.reload()

        reload((fault.other,) if fault.other else ())
        self._for(fault, lambda: reload(None))

    def _override_source(self, fault: Fault, node: str) -> None:
        """Override primary_conninfo behind the agent's back."""
        server = self._world.servers[node]

        def reload(source: str | None) -> None:
            server.foreign_source = source
            if server.state == STANDBY:
                server.reload_following()

        reload(fault.other)
        self._for(fault, lambda: reload(None))

    def _sicken(self, fault: Fault, node: str, how: str) -> None:
        server = self._world.nodes[node].server
        if server is not None:
            setattr(server, how, True)
            self._for(fault, lambda: setattr(server, how, False))

    def _lose_data(self, fault: Fault, node: str) -> None:
        """Destroy a standby's data, if its leader has data.

        Two losses at once exceed the guarantees.

        A standby that is cut off from its leader may have sent a claim, which etcd may apply later.
        """
        world = self._world
        leader = None if world.state is None else world.servers[world.state.leader]
        if leader is None or leader.name == node or leader.data is None:
            return
        if leader.state == PRIMARY and world.network.talk(leader.name, node):
            world.servers[node].lose_data()

    def _lose_all_data(self, fault: Fault, node: str) -> None:
        """Destroy the node's data even if no other node has any.

        Only a person can continue from there.
        """
        self._world.servers[node].lose_data()

    def _lose_packets(self, fault: Fault, node: str) -> None:
        lossy = self._world.network.lossy
        lossy[node] = fault.amount
        self._for(fault, lambda: lossy.pop(node, None))

    def _mute(self, fault: Fault, node: str) -> None:
        """Its heartbeats get to nobody; everything else does, as behind a wrong firewall."""
        muted = self._world.heartbeats.muted
        muted[node] += 1
        self._for(fault, lambda: muted.subtract((node,)))

    def leave_out(self, node: str, how: str) -> None:
        """From now on, and for good: it has no power, or reaches nobody."""
        self._world.tell("FAULT", f"{node} stays away: {how}")
        self.happen(Fault(0.0, how, node))

    def _freeze(self, fault: Fault, node: str) -> None:
        self._stand_still(fault, node, clock_stands=False)

    def _suspend(self, fault: Fault, node: str) -> None:
        """The guest's CLOCK_BOOTTIME does not count the time; unix time is set right after it."""
        self._stand_still(fault, node, clock_stands=True)

    def _suspend_as_told(self, fault: Fault, node: str) -> None:
        """When its agent tells the fence of the next deadline, and that is on its way."""
        process = self._world.nodes[node].fence
        if process is None:
            return

        def now() -> None:
            process.told = lambda: None
            self._stand_still(fault, node, clock_stands=True)

        process.told = now

    def _stand_still(self, fault: Fault, node: str, *, clock_stands: bool) -> None:
        world = self._world
        host, sim = world.hosts[node], world.nodes[node]
        if not host.up or host.frozen:
            return
        apart_s = host.clock.apart_s
        host.freeze(clock_stands=clock_stands)
        world.etcd.look()

        def go_on() -> None:
            stood_s = host.stood_s() if clock_stands and host.frozen else 0.0
            host.thaw()
            world.etcd.look()
            sim.feed()
            told_s = min(stood_s, abs(host.clock.apart_s - apart_s))
            if told_s > _JUMP_S:
                sim.stood(told_s)

        self._for(fault, go_on)

    def _jump(self, fault: Fault, node: str) -> None:
        world = self._world
        world.hosts[node].clock.wall_off_s += fault.amount
        fence = world.nodes[node].fence
        if fence is not None:
            fence.tick()

        def back() -> None:
            world.hosts[node].clock.wall_off_s -= fault.amount
            if fence is not None:
                fence.tick()

        self._for(fault, back)

    def _lose_slot(self, fault: Fault, node: str) -> None:
        for server in self._world.servers.values():
            slot = server.data.slots.get(node) if server.data else None
            if slot is not None:
                slot.lost = True
                if node in server.senders:
                    server.senders[node].end()

    def _ask(self, fault: Fault, node: str) -> None:
        kind = RequestKind(fault.other)
        self._world.ask(kind, node or None, for_s=fault.amount or 10.0)

    def _upgrade(self, fault: Fault, node: str) -> None:
        """Ask for the next major.  Clients may be held for `amount` seconds."""
        world, kind = self._world, RequestKind.MAJOR_UPGRADE
        major = 1 + (15 if world.state is None else world.state.postgres_major(15))
        name, ends_s = f"upgrade at {fault.at_s}", WALL_S + world.loop.time() + 30.0
        request = ClusterRequest(name, kind, None, "operator", ends_s, major=major, within_s=fault.amount)
        world.etcd.keys.commit((), (Put(keys.request(CLUSTER, kind), codec.dump(request)),))

    def _fail_step(self, fault: Fault, node: str) -> None:
        """The step `other` of a major upgrade fails."""
        fails = self._world.nodes[node].upgrade_disk.fails
        fails.add(fault.other)
        self._for(fault, lambda: fails.discard(fault.other))

    def _hang_step(self, fault: Fault, node: str) -> None:
        hangs = self._world.nodes[node].upgrade_disk.hangs
        hangs.add(fault.other)
        self._for(fault, lambda: hangs.discard(fault.other))

    def _restore(self, fault: Fault, node: str) -> None:
        """A person moves a failed upgrade's directories away, and restores the backups there.

        The backups lack the last `amount` records of WAL.
        """
        world = self._world
        sim = world.nodes[node]
        rows = restore(world.servers[node], sim.upgrade_disk, int(fault.amount))
        world.history.add(Restored(world.loop.time(), node, rows))

    def _ask_briefly(self, fault: Fault, node: str) -> None:
        """The request expires `amount` seconds later, perhaps while it is being carried out."""
        self._world.ask(RequestKind(fault.other), node or None, expires_s=fault.amount)

    def _ask_as_deputy(self, fault: Fault, node: str) -> None:
        self._world.ask(RequestKind(fault.other), node, standby_only=True)
