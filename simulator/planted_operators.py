"""The planted bugs of what people, and their tools, do to a cluster."""

from collections.abc import Mapping
from types import MappingProxyType

from simulator.planted import Mutant
from simulator.planted_start import COMPARES_NOTHING

PEOPLE = (
    Mutant(
        "names that somebody else has set are not recorded",
        (
            (
                "decide/sync_set.py",
                "    if view.server.admits_clients and view.server.sync_names != (holder,):\n",
                "    if view.now_s < 0:\n",
            ),
        ),
    ),
    Mutant(
        "who has not said what it has is taken for empty",
        (
            (
                "decide/bootstrap.py",
                "member.run is PostgresRunState.ABSENT\n",
                "member.system_identifier is None\n",
            ),
        ),
    ),
    Mutant(
        "one record that cannot be read is taken for a store that does not answer",
        (
            (
                "store/codec.py",
                "    except RecordUnreadable:\n        return None\n",
                "    except KeyError:\n        return None\n",
            ),
        ),
    ),
    Mutant(
        "a leader from a backup starts beside a newer one",
        (
            COMPARES_NOTHING,
            (
                "decide/detect_restored_etcd.py",
                "        if seen.member.name == view.me.name or not _is_member_fresh(view, seen):\n",
                "        if view.now_s > 0:\n",
            ),
        ),
    ),
    Mutant(
        "a standby claims by a state from a backup",
        (
            (
                "decide/election.py",
                "_reason_to_claim(view) if evidence_of_newer_state(view) is None else None",
                "_reason_to_claim(view)",
            ),
        ),
    ),
    Mutant(
        "a leader from a backup starts before it has heard the others",
        (
            COMPARES_NOTHING,
            (
                "decide/detect_restored_etcd.py",
                "    if store.saw_term_begin or since_s is None or",
                "    if since_s is None or view.now_s > 0 or",
            ),
        ),
    ),
    Mutant(
        "a leader without data renews against a person's word",
        (
            (
                "decide/yield_to_forced_failover.py",
                "    if view.job is not None:\n",
                "    if view.now_s > 0:\n",
            ),
        ),
    ),
    Mutant(
        "a leader stands aside for who has no data",
        (
            (
                "decide/yield_to_forced_failover.py",
                "    if not _can_target_claim(view, request.node):\n",
                "    if view.now_s < 0:\n",
            ),
        ),
    ),
    Mutant(
        "what a person asked for outlives its request",
        (("decide/update_memory.py", "    memory = _forget_finished_task(view, memory)\n", ""),),
    ),
    Mutant(
        "nobody looks whether another machine has its name",
        (
            (
                "decide/duplicate_node_name.py",
                "    if memory.namesake_s is None and theirs is None:\n",
                "    if view.now_s > 0:\n",
            ),
        ),
    ),
    Mutant(
        "who sees that another machine has its name goes on all the same",
        (
            (
                "decide/situation.py",
                "    if must_stay_idle(view):\n",
                "    if must_stay_idle(view) and view.now_s < 0:\n",
            ),
        ),
    ),
    Mutant(
        "a machine of the same name that led is not waited for",
        (
            (
                "decide/duplicate_node_name.py",
                "    return max(fresh_s, 2 * leader_ttl_s(view))\n",
                "    return 0.0\n",
            ),
        ),
    ),
)

BY_PEOPLE: Mapping[str, str] = MappingProxyType(
    {
        "names that somebody else has set are not recorded": "names-that-somebody-else-has-set",
        "who has not said what it has is taken for empty": ("etcd-is-made-anew-and-a-holder-is-slow-to-answer"),
        "one record that cannot be read is taken for a store that does not answer": (
            "what-a-newer-version-has-written"
        ),
        "a leader from a backup starts beside a newer one": "etcd-from-a-backup",
        "a standby claims by a state from a backup": ("etcd-from-a-backup-and-a-standby-that-was-away"),
        "a leader from a backup starts before it has heard the others": ("etcd-from-a-backup-and-its-leader-returns"),
        "a leader without data renews against a person's word": ("a-leader-without-data-and-a-person-who-accepts-that"),
        "a leader stands aside for who has no data": "a-person-names-a-node-without-data",
        "what a person asked for outlives its request": "a-restart-whose-end-is-not-heard-of",
        **dict.fromkeys(
            (
                "nobody looks whether another machine has its name",
                "who sees that another machine has its name goes on all the same",
                "a machine of the same name that led is not waited for",
            ),
            "a-machine-under-the-name-of-the-leader",
        ),
    }
)
"""The kept plan that finds it."""
