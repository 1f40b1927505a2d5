"""The planted bugs of lost answers (S1), and of what an old leader may do beside the new one."""

from simulator.planted import Mutant

UNHEARD = (
    Mutant(
        "that a promotion was asked for is forgotten with the term before",
        (
            (
                "agent/loop.py",
                "seen = replace(refresh_memory(view).memory",
                "seen = replace(view.memory",
            ),
        ),
    ),
    Mutant(
        "a promotion that was not answered counts as not asked for",
        (
            (
                "agent/loop.py",
                "isinstance(done.action, Promote) and not done.undone",
                "isinstance(done.action, Promote) and not done.error",
            ),
        ),
    ),
    Mutant(
        "the late end of a request takes away the next one",
        (("agent/action_executor.py", "store.commit((same,), ops)", "store.commit((), ops)"),),
    ),
    Mutant(
        "who is alone does not tell its fence so while etcd is silent",
        (("decide/etcd_outage.py", "    return (*fence_actions(view), *", "    return (*(), *"),),
    ),
    Mutant(
        "a switchover that was given up is told as done",
        (
            (
                "decide/switchover.py",
                '    finish = FinishRequest(request, False, f"{why}; Postgres was started again',
                '    finish = FinishRequest(request, True, f"{why}; Postgres was started again',
            ),
            (
                "decide/switchover.py",
                'data.control_state != "shut down":\n        return _abort_switchover(',
                'data.control_state == "shut down":\n        return _abort_switchover(',
            ),
        ),
    ),
    Mutant(
        "who is forced does not wait for the ttl",
        (
            (
                "decide/election.py",
                "    if state_unchanged_s(view) < leader_ttl_s(view) or has_active_promise(view):\n",
                "    if state_unchanged_s(view) < 1.0 or has_active_promise(view):\n",
            ),
        ),
    ),
    Mutant(
        "a permission that ends does not end a primary",
        (
            (
                "simulator/memory/fence.py",
                "self._ended(why, stop=primary)",
                "self._ended(why, stop=False)",
            ),
        ),
    ),
)

BY_PLAN_OF_UNHEARD = {
    "that a promotion was asked for is forgotten with the term before": ("a-promotion-that-nobody-hears-of"),
    "a promotion that was not answered counts as not asked for": "a-promotion-that-nobody-hears-of",
    "the late end of a request takes away the next one": ("an-answer-of-etcd-that-comes-after-the-next-request"),
    "who is alone does not tell its fence so while etcd is silent": ("a-degrade-that-the-fence-does-not-hear-of"),
    "a switchover that was given up is told as done": "a-switchover-of-a-whole-cluster",
    "who is forced does not wait for the ttl": "a-person-forces-a-failover-at-once",
    "a permission that ends does not end a primary": ("a-leader-that-is-cut-off-and-replaced-at-once"),
}
"""The kept plan that finds each."""
