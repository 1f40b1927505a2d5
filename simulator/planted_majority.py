"""The planted bugs that leave a healthy majority without a primary while a fault lasts (I9)."""

from simulator.planted import Mutant

BY_PLAN_OF_MAJORITY = {
    "a leader without its fence never hands over": "the-fence-of-a-primary-stays-away",
    "an etcd that refuses writes counts as one that answers": "etcd-refuses-writes",
    "a standby that somebody has pointed elsewhere stays there": (
        "a-standby-is-pointed-elsewhere-and-its-primary-is-lost"
    ),
    "only the agent that stopped Postgres for a restart starts it again": ("an-agent-dies-in-a-restart-in-a-pause"),
    "only the agent that saw it knows that the fence ended Postgres": (
        "an-agent-dies-as-a-clock-is-set-back-in-a-pause"
    ),
    "a term stays with who can't start Postgres": "the-fence-of-a-switchover-s-target-stays-away",
    "a start that hangs is waited for after two crashes": ("a-disk-stalls-after-two-failovers-by-a-crash"),
}
"""The kept plan that finds each."""

MAJORITY = (
    Mutant(
        "a leader without its fence never hands over",
        (
            (
                "decide/leader.py",
                "        return _offer_handover(view, successor)\n    back = hand_back_unused_term(view)",
                "        pass\n    back = hand_back_unused_term(view)",
            ),
        ),
    ),
    Mutant(
        "an etcd that refuses writes counts as one that answers",
        (("store/read_freshness_tracker.py", "sent_s - self._moved_s > self._still_s", "False"),),
    ),
    Mutant(
        "a standby that somebody has pointed elsewhere stays there",
        (
            (
                "decide/follower.py",
                "    if view.server.following != state.leader:\n        follow = ",
                "    if view.server.following is None:\n        follow = ",
            ),
        ),
    ),
    Mutant(
        "only the agent that stopped Postgres for a restart starts it again",
        (
            (
                "decide/update_memory.py",
                "        return _resume_pending_restart(view, memory)\n",
                "        return memory\n",
            ),
        ),
    ),
    Mutant(
        "only the agent that saw it knows that the fence ended Postgres",
        (
            (
                "decide/update_memory.py",
                "    elif gone and fenced and ",
                "    elif view.now_s < 0 and ",
            ),
        ),
    ),
    Mutant(
        "a term stays with who can't start Postgres",
        (
            (
                "decide/leader.py",
                "    back = hand_back_unused_term(view) if _is_stuck_dying(view) else None\n",
                "    back = None\n",
            ),
        ),
    ),
    Mutant(
        "a start that hangs is waited for after two crashes",
        (
            (
                "decide/leader.py",
                "    replaced = cluster_state_of(view).pause is None\n",
                "    replaced = cluster_state_of(view).pause is None and not is_crash_looping(view)\n",
            ),
        ),
    ),
)
