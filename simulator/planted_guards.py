"""The planted bugs of pauses (I7), switchovers (S7), the guards (S10), and of reads (S1)."""

from simulator.planted import Mutant

BY_PLAN_OF_GUARDS = {
    "a paused leader is fenced": "a-leader-is-cut-off-in-a-pause",
    "the term is given away before the flush is proven": "a-link-is-cut-as-postgres-stops",
    "a hung primary is ended whoever could serve": "a-postmaster-hangs-while-it-is-alone",
    "who is alone is ended for a disk that stalls": "a-disk-stalls-while-nobody-could-take-over",
    "only a timeout counts against a primary": "a-primary-refuses-logins",
    "crashes go round for ever": "a-query-that-kills-each-primary",
    "a deadline is taken that was on its way as the machine stood still": (
        "a-machine-stands-still-as-its-fence-is-told"
    ),
    "standstills that are too short to be a jump do not add up": ("a-machine-stands-still-twice-for-less-than-a-jump"),
    "a standstill between a renewal and its grant is forgotten": ("a-machine-stands-still-before-and-after-a-grant"),
    "a shorter ttl is recorded while the fence can't be asked": ("a-ttl-that-shrinks-while-the-fence-hangs"),
    "a promise cuts a pause short": "a-promise-in-a-pause",
    "the fence hears late of a pause": "an-agent-dies-as-a-pause-is-recorded",
    "a promotion that stands still is asked for without end": ("a-promotion-that-is-wedged-and-nobody-else"),
    "decisions rest on serializable reads": "a-pause-that-ended-and-a-member-that-lags",
}
"""The kept plan that finds each."""

GUARDS = (
    Mutant("only a timeout counts against a primary", (("decide/leader.py", " or kill_refusing_primary(view)", ""),)),
    Mutant(
        "a shorter ttl is recorded while the fence can't be asked",
        (
            (
                "decide/primary_permission.py",
                "        return max(view.policy.ttl_s, state.ttl_s)\n    if fence.lifted",
                "        return view.policy.ttl_s\n    if fence.lifted",
            ),
        ),
    ),
    Mutant(
        "standstills that are too short to be a jump do not add up",
        (
            (
                "simulator/memory/fence_deadline.py",
                "        if moved_s <= JUMP_S:\n            return 0.0\n",
                "        if moved_s <= JUMP_S:\n            self._settled_s = apart_s\n            return 0.0\n",
            ),
        ),
    ),
    Mutant(
        "a standstill between a renewal and its grant is forgotten",
        (
            (
                "simulator/memory/fence_deadline.py",
                "self._settled_s, self._granted_s = self._granted_s, self._apart_s\n",
                "self._settled_s = self._granted_s = self._apart_s\n",
            ),
        ),
    ),
    Mutant(
        "a deadline is taken that was on its way as the machine stood still",
        (
            (
                "simulator/memory/fence_deadline.py",
                "        if counted_s is not None and counted_s < self._jumped_s:\n",
                "        if counted_s is None:\n",
            ),
        ),
    ),
    Mutant(
        "a promise cuts a pause short",
        (
            (
                "agent/peer_lease_promises.py",
                "        if known_s is None or until_s - known_s >= _WORTH_S:\n",
                "        if known_s is None or until_s != known_s:\n",
            ),
        ),
    ),
    Mutant(
        "the fence hears late of a pause",
        (
            (
                "decide/operator_requests.py",
                "(*fence_actions(view), paused, *fence_actions(then))",
                "(*fence_actions(view), paused)",
            ),
        ),
    ),
    Mutant(
        "a promotion that stands still is asked for without end",
        (("decide/promotion.py", "_STANDS_STILL = 4\n", "_STANDS_STILL = 4000\n"),),
    ),
    Mutant(
        "a paused leader is fenced",
        (
            (
                "decide/primary_permission.py",
                "    if state.pause is not None:\n",
                "    if view.now_s < 0:\n",
            ),
        ),
    ),
    Mutant(
        "the term is given away before the flush is proven",
        (
            (
                "decide/switchover.py",
                "member.run is PostgresRunState.STANDBY and member.position > data.position:",
                "member.run is PostgresRunState.STANDBY:",
            ),
        ),
    ),
    Mutant(
        "a hung primary is ended whoever could serve",
        (
            (
                "decide/hung_primary.py",
                "(_solo_timeout_factor(view) if successor is None else 1)",
                "1",
            ),
        ),
    ),
    Mutant(
        "who is alone is ended for a disk that stalls",
        (
            (
                "decide/hung_primary.py",
                "    hangs_s = _no_connection_s(view) if successor is None else _probe_failing_s(view)\n",
                "    hangs_s = _probe_failing_s(view)\n",
            ),
        ),
    ),
    Mutant(
        "crashes go round for ever",
        (
            (
                "decide/successor.py",
                "    return len(recent) >= view.policy.crashes_max\n",
                "    return len(recent) < 0\n",
            ),
        ),
    ),
    Mutant(
        "decisions rest on serializable reads",
        (
            (
                "store/read_freshness_tracker.py",
                "            snapshot = await self._store.read(self._prefix)\n",
                "            snapshot = await self._store.read(self._prefix, serializable=True)\n",
            ),
            (
                "store/read_freshness_tracker.py",
                "            if snapshot.revision < self.revision:\n",
                "            if snapshot.revision < 0:\n",
            ),
        ),
    ),
)
