"""The planted bugs of planned stops, of handed-over terms, and of nodes that can't use a term."""

from simulator.planted import Mutant

GIVEN = (
    Mutant(
        "a planned stop is not said before",
        (
            (
                "decide/member_record.py",
                '    planned = memory.task is not None and memory.task_stage == "stop"\n',
                "    planned = memory.task is None and view.now_s < 0\n",
            ),
        ),
    ),
    Mutant(
        "a planned stop gives nobody the time to hear of it",
        (
            (
                "decide/operator_requests.py",
                "    if view.server.run is not PostgresRunState.PRIMARY:\n        return stop\n",
                "    return stop\n",
            ),
        ),
    ),
    Mutant(
        "who was restarted goes on saying that it is about to be stopped",
        (
            (
                "decide/operator_requests.py",
                '        memory = replace(view.memory, task=None, task_stage="")\n'
                "        result = view.job_result(JobKind.STOP)\n",
                "        memory = view.memory\n        result = view.job_result(JobKind.STOP)\n",
            ),
            ("decide/update_memory.py", "    memory = _forget_finished_task(view, memory)\n", ""),
        ),
    ),
    Mutant(
        "a given term is used before it was taken up",
        (
            (
                "decide/promotion.py",
                '        return (build_swap(view, "take up", replace(state, given=False)),)\n',
                "        return ()\n",
            ),
        ),
    ),
    Mutant(
        "a term that was taken up is taken back",
        (
            (
                "decide/switchover.py",
                "    mine = state.given and state.previous == view.me.name",
                "    mine = state.previous == view.me.name",
            ),
        ),
    ),
    Mutant(
        "nobody takes a given term back",
        (
            (
                "decide/follower.py",
                "    return take_back_term(view, data) or _rejoin_as_standby(view, data, leader)\n",
                "    return _rejoin_as_standby(view, data, leader)\n",
            ),
        ),
    ),
    Mutant(
        "a term is given back although a promotion was asked for",
        (
            (
                "decide/promotion.py",
                "    return first_life or cluster_state_of(view).given\n",
                "    return first_life or view.now_s > 0\n",
            ),
        ),
    ),
    Mutant(
        "an agent that is new takes the term for one that it saw begin",
        (
            (
                "store/read_freshness_tracker.py",
                "before is None:\n            return False\n",
                "before is None:\n            return state is not None\n",
            ),
        ),
    ),
    Mutant(
        "the term is given away whatever way Postgres ended",
        (
            (
                "decide/switchover.py",
                '    if data is None or data.control_state != "shut down":\n        return _abort_switchover(',
                "    if data is None:\n        return _abort_switchover(",
            ),
        ),
    ),
    Mutant(
        "a job keeps a hung primary alive",
        (
            (
                "decide/hung_primary.py",
                "is not None or is_starting_or_stopping(view):\n",
                "is not None or view.job is not None:\n",
            ),
        ),
    ),
)

BY_PLAN = {
    "a planned stop is not said before": "a-primary-is-restarted-in-its-place",
    "a planned stop gives nobody the time to hear of it": "a-primary-is-restarted-in-its-place",
    "who was restarted goes on saying that it is about to be stopped": ("a-primary-is-restarted-in-its-place"),
    "a given term is used before it was taken up": ("the-target-of-a-switchover-is-cut-off-as-it-is-promoted"),
    "a term that was taken up is taken back": ("the-target-of-a-switchover-is-cut-off-as-it-is-promoted"),
    "nobody takes a given term back": "the-target-of-a-switchover-loses-its-power",
    "a term is given back although a promotion was asked for": ("a-fence-hangs-while-a-promotion-is-slow"),
    "an agent that is new takes the term for one that it saw begin": ("a-new-agent-while-a-promotion-is-slow"),
    "the term is given away whatever way Postgres ended": ("a-primary-that-dies-as-it-is-stopped-for-a-switchover"),
    "a job keeps a hung primary alive": "a-disk-that-stalls-in-a-switchover",
}
"""The kept plan that finds it."""
