"""The planted bugs of how a node comes back (S9, I10)."""

from simulator.planted import Mutant
from simulator.planted_start import OVERLOOKS_SKIP

_OLDER_RELEASE = ("agent/action_executor.py", "promote(action.skipped)", "promote()")
"""Two timelines only get one number if an older release promotes, which skips none (B3)."""

RETURN = (
    Mutant(
        "old data expires although the cluster has left its history",
        (("decide/old_data_expiry.py", "find_shared_end(then, history, member.position) >=", "member.position >="),),
        breaks=("I10",),
    ),
    Mutant(
        "a copy is made of a node that is counted on",
        (
            (
                "decide/follower.py",
                "    if _is_in_sync_set(view):\n        return _await_sync_set_removal(view)\n",
                "",
            ),
        ),
    ),
    Mutant(
        "a node that is counted on is rewound",
        (
            (
                "decide/follower.py",
                "    if leader is not None and not fits and _is_in_sync_set(view):\n",
                "    if view.now_s < 0:\n",
            ),
            (
                "decide/election.py",
                "        mode=CommitMode.SOLO,\n        sync=(),\n",
                "        mode=CommitMode.SYNC,\n        sync=(state.leader,),\n",
            ),
        ),
    ),
    Mutant(
        "who was passed over is rewound",
        (
            OVERLOOKS_SKIP,
            (
                "decide/follower.py",
                "    if view.me.name in cluster_state_of(view).passed_over:\n",
                "    if view.now_s < 0:\n",
            ),
            (
                "decide/follower.py",
                "    return not copied and not first\n",
                "    return False\n",
            ),
        ),
    ),
    Mutant(
        "who was passed over follows where it is",
        (
            _OLDER_RELEASE,
            (
                "decide/follower.py",
                "    return not copied and not first\n",
                "    return False\n",
            ),
        ),
    ),
    Mutant(
        "only the leader counts as passed over",
        (
            OVERLOOKS_SKIP,
            (
                "decide/election.py",
                "{state.leader, *view.policy.database_nodes, *_nodes_with_member_record(view)}\n",
                "{state.leader}\n",
            ),
        ),
    ),
    Mutant(
        "who makes room for another machine does not count as passed over",
        (
            OVERLOOKS_SKIP,
            (
                "decide/election.py",
                "{state.leader, *view.policy.database_nodes, *_nodes_with_member_record(view)}\n",
                "{state.leader, *view.policy.database_nodes}\n",
            ),
        ),
    ),
    Mutant(
        "the next leader forgets who was passed over",
        (
            OVERLOOKS_SKIP,
            (
                "decide/election.py",
                "    passed_over = {*state.passed_over}\n",
                "    passed_over: set[str] = set()\n",
            ),
        ),
    ),
    Mutant(
        "two timelines of one number are taken for one",
        (
            _OLDER_RELEASE,
            (
                "decide/follower.py",
                "    return mine.ancestors != theirs.ancestors\n",
                "    return False\n",
            ),
            (
                "decide/follower.py",
                "    if data.timeline == leader.history.timeline:\n        return True\n",
                "",
            ),
            (
                "decide/follower.py",
                "    if view.me.name in cluster_state_of(view).passed_over:\n",
                "    if view.now_s < 0:\n",
            ),
        ),
    ),
    Mutant(
        "WAL from the backups counts as a copy",
        (
            _OLDER_RELEASE,
            (
                "decide/needs_wal_from_backup.py",
                "        and not cluster_state_of(view).passed_over\n",
                "",
            ),
            (
                "decide/follower.py",
                "    clone, mine = view.job_result(JobKind.CLONE), view.server.history\n",
                "    clone = view.job_result(JobKind.CLONE) or view.job_result(JobKind.REFILL)\n"
                "    mine = view.server.history\n",
            ),
        ),
    ),
    Mutant(
        "a directory that has parted is started as it is",
        (
            (
                "decide/follower.py",
                "    fits = leader is not None and _is_on_leader_history(view, data, leader)\n",
                "    fits = leader is not None\n",
            ),
            (
                "decide/follower.py",
                "    if leader is not None and _has_diverged(view, leader):\n",
                "    if view.now_s < 0:\n",
            ),
        ),
    ),
    Mutant(
        "a standby whose WAL is gone at its leader waits for it",
        (
            (
                "decide/follower.py",
                "    if source is not None and _is_needed_wal_gone(view, source):\n",
                "    if view.now_s < 0:\n",
            ),
        ),
    ),
)
