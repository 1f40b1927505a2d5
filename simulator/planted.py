"""The planted bugs: what a tired engineer might have written instead.

Each breaks one sentence of the rules (S1-S10), and nothing else.  Where a second rule covers for
the first, the mutant removes both, because either one alone prevents the harm:

- A standby in the sync set is rewound: a leader begins with an empty sync set, and adds only a
  standby that streams in its own history, which always fits it.  A leader also records mode solo
  as soon as its commits don't wait for the sync set, so the plan has somebody else set that they
  do.
- Two timelines with one ID: two nodes are promoted separately only in a forced failover, and the
  node that it passes over is cloned again, whatever its timeline's ID is.
- What an earlier agent knew: an agent's first renewal comes before all its other actions, and the
  actions after a failed swap are skipped.  So an earlier agent's swap has either been applied by
  then, and ours fails, or it never will be.

These rules have no mutant, because the harm that they prevent needs other bugs first:

- The term is checked again before each action (agent/action_executor.py): nothing reads the store between a
  decision and its actions.  Only a start waits in between, and the fence accepts neither an older
  term nor a deadline that is over.
- The sync names are cleared before a promotion: following and detaching have cleared them already.
- A claiming node gives no promise, and a node that has promised since its observation doesn't claim
  (agent/peer_lease_promises.py, agent/action_executor.py): a promise needs a store that did not answer
  the last read, a claim
  needs one that did, and there is no read in between.
- A node that takes back a term that it gave checks that its PostgreSQL stopped cleanly: it only
  gives the term after such a stop.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Mutant:
    """A bug: in which file, which text becomes what."""

    name: str
    edits: tuple[tuple[str, str, str], ...]
    breaks: tuple[str, ...] = ("I", "S")
    """It counts as found if a violated rule begins with one of these."""


MUTANTS = (
    Mutant(
        "the detach is not verified",
        (
            (
                "decide/election.py",
                "if view.server.following is not None or view.server.receiver is not None:",
                "if view.server.following is not None:",
            ),
        ),
    ),
    Mutant(
        "a claim without detaching",
        (
            (
                "decide/election.py",
                "if view.server.following is not None or view.server.receiver is not None:",
                "if view.now_s < 0:",
            ),
        ),
    ),
    Mutant(
        "a claim by who is not in the sync set",
        (
            (
                "decide/election.py",
                "if state.mode is not CommitMode.SYNC or view.me.name not in state.sync or is_paused(view):",
                "if is_paused(view):",
            ),
        ),
    ),
    Mutant(
        "a claim before the silence has lasted the ttl",
        (
            (
                "decide/election.py",
                "    if state_unchanged_s(view) >= leader_ttl_s(view):\n        silent_s",
                "    if state_unchanged_s(view) >= leader_ttl_s(view) / 2:\n        silent_s",
            ),
        ),
    ),
    Mutant(
        "who waits goes by its own ttl",
        (
            (
                "decide/primary_permission.py",
                "    return max(view.policy.ttl_s, cluster_state_of(view).ttl_s)\n",
                "    return view.policy.ttl_s\n",
            ),
        ),
    ),
    Mutant(
        "what is left of a longer permission is forgotten",
        (
            (
                "decide/primary_permission.py",
                "    return max(view.policy.ttl_s, fence.deadline_s - view.now_s)\n",
                "    return view.policy.ttl_s\n",
            ),
        ),
    ),
    Mutant(
        "commits stop waiting before the degrade is recorded",
        (
            (
                "decide/sync_set.py",
                'alone = (build_swap(view, "degrade", solo), LiftFence(term), build_solo_names(view, term))',
                'alone = (SetSyncNames(term, ()), build_swap(view, "degrade", solo))',
            ),
        ),
    ),
    Mutant(
        "a standby is recorded before commits are known to wait for it",
        (
            (
                "decide/sync_set.py",
                "if names != (candidate,) or view.server.sync_since is None:",
                "if names != (candidate,):",
            ),
            (
                "decide/sync_set.py",
                "not _has_all_commits(view, candidate) or not _has_permission_time_left(view)",
                "not _has_permission_time_left(view)",
            ),
        ),
    ),
    Mutant(
        "a standby is recorded that has not flushed everything",
        (
            (
                "decide/sync_set.py",
                "not _has_all_commits(view, candidate) or not _has_permission_time_left(view)",
                "not _has_permission_time_left(view)",
            ),
        ),
    ),
    Mutant(
        "an unknown outcome is taken as lost",
        (
            (
                "agent/action_executor.py",
                "            self._tracker.record_uncertain_write(action.expected_revision, ours)\n",
                "",
            ),
        ),
    ),
    Mutant(
        "a renewal that is read back counts from the reading",
        (
            (
                "store/read_freshness_tracker.py",
                "LastRenewal(ours.term, seen_s, ",
                "LastRenewal(ours.term, self._now_s(), ",
            ),
        ),
    ),
    Mutant(
        "whatever is read after a doubt counts as a renewal",
        (
            ("store/read_freshness_tracker.py", "self._doubted[0] == state:", "state is not None:"),
            (
                "store/read_freshness_tracker.py",
                "LastRenewal(ours.term, seen_s, ",
                "LastRenewal(state.term, sent_s, ",
            ),
        ),
    ),
    Mutant(
        "an unknown outcome is taken as done",
        (
            (
                "agent/action_executor.py",
                "record_uncertain_write(action.expected_revision, ours)\n            raise\n",
                "record_uncertain_write(0)\n            txn = Txn(True, action.expected_revision + 1)\n",
            ),
            (
                "agent/action_executor.py",
                "from flightmode.store.port import Compare, Delete, Put",
                "from flightmode.store.port import Compare, Delete, Put, Txn",
            ),
        ),
    ),
    Mutant(
        "a doubt is forgotten by the leader",
        (
            (
                "decide/leader.py",
                "    if view.store.in_doubt is not None:\n",
                "    if view.now_s < 0:\n",
            ),
            (
                "decide/primary_permission.py",
                "    if view.store.in_doubt is not None:\n        return False\n",
                "",
            ),
        ),
    ),
    Mutant(
        "permission counts from the answer",
        (
            (
                "agent/action_executor.py",
                "        if state.leader == self._me:\n            self._tracker.renewed",
                "        sent_s = self._adapters.clock.now_s()\n"
                "        if state.leader == self._me:\n            self._tracker.renewed",
            ),
        ),
    ),
    Mutant(
        "the margin is added",
        (("decide/primary_permission.py", "(1 - view.policy.margin)", "(1 + view.policy.margin)"),),
    ),
    Mutant(
        "the fence has no deadline when a standby becomes promotable",
        (
            (
                "decide/primary_permission.py",
                "    if is_solo_confirmed(view) and not adding:\n",
                "    if fence.lifted or (is_solo_confirmed(view) and not adding):\n",
            ),
        ),
    ),
    Mutant(
        "the deadline stays in mode solo",
        (
            (
                "decide/primary_permission.py",
                "    if is_solo_confirmed(view) and not adding:\n",
                "    if view.now_s < 0:\n",
            ),
        ),
    ),
    Mutant(
        "a pause is ignored by who might claim",
        (
            (
                "decide/election.py",
                "view.me.name not in state.sync or is_paused(view):",
                "view.me.name not in state.sync:",
            ),
        ),
    ),
    Mutant(
        "clients see what crash recovery brought back",
        (
            (
                "decide/leader.py",
                '    if is_solo_confirmed(view):\n        return make_decision(view, "leading: admit"',
                '    if view.now_s > 0:\n        return make_decision(view, "leading: admit"',
            ),
        ),
    ),
    Mutant(
        "Postgres starts although its handover is offered",
        (
            (
                "decide/leader.py",
                "    if state.handover is not None:\n        # This includes a",
                "    if state.handover is not None and view.now_s < 0:\n        # This includes a",
            ),
        ),
    ),
    Mutant(
        "a switchover to who is not promotable",
        (
            (
                "decide/switchover.py",
                "    if state.mode is not CommitMode.SYNC:\n",
                "    if view.now_s < 0:\n",
            ),
            ("decide/switchover.py", "    if target not in state.sync:\n", "    if not target:\n"),
            (
                "decide/switchover.py",
                '(sync[0] if sync else "")',
                "next(n for n in view.policy.databases if n != view.me.name)",
            ),
            (
                "decide/switchover.py",
                "    if target not in cluster_state_of(view).sync:\n",
                "    if not target:\n",
            ),
        ),
    ),
    Mutant(
        "the fence acts late",
        (
            (
                "simulator/memory/fence_deadline.py",
                "        if now_s < self.until_s:\n",
                "        if now_s < self.until_s + 0.8:\n",
            ),
        ),
    ),
    Mutant(
        "the fence does not look at its clocks",
        (("simulator/memory/fence_deadline.py", "        self.until_s -= stood_s\n", ""),),
    ),
    Mutant(
        "the fence is lifted whatever the mode",
        (
            (
                "decide/primary_permission.py",
                "    if is_solo_confirmed(view) and not adding:\n",
                "    if is_state_confirmed(view) and not adding:\n",
            ),
        ),
    ),
    Mutant(
        "the state is written without comparing",
        (
            (
                "agent/action_executor.py",
                "self._adapters.store.commit((compare,), tuple(ops))",
                "self._adapters.store.commit((), tuple(ops))",
            ),
        ),
    ),
    Mutant(
        "a claim in the old term",
        (("decide/election.py", "        term=state.term + 1,\n", "        term=state.term,\n"),),
    ),
    Mutant(
        "a new leader begins with the old one in its sync set",
        (
            (
                "decide/election.py",
                "        mode=CommitMode.SOLO,\n        sync=(),\n",
                "        mode=CommitMode.SYNC,\n        sync=(state.leader,),\n",
            ),
            (
                "decide/sync_set.py",
                "    if view.server.admits_clients and view.server.sync_names != (holder,):\n",
                "    if view.now_s < 0:\n",
            ),
        ),
    ),
    Mutant(
        "the silence counts from the first look, not from the last change",
        (
            (
                "store/read_freshness_tracker.py",
                "state_changed_s=self._view.state_changed_s if unchanged else now_s,",
                "state_changed_s=self._view.state_changed_s if self._view.read_s >= 0 else now_s,",
            ),
        ),
    ),
    Mutant(
        "a primary goes on beside another leader",
        (
            (
                "decide/follower.py",
                "    if _is_running_as_primary(view):\n",
                "    if view.now_s < 0:\n",
            ),
        ),
    ),
    Mutant(
        "a promotion that was cut in two goes on as a primary",
        (
            (
                "model/postgres/postgres_state.py",
                "not self.standby_signal and self.control_state not in _OF_A_STANDBY",
                "not self.standby_signal",
            ),
        ),
    ),
    Mutant(
        "the long permission of a pause outlives it",
        (
            (
                "decide/operator_requests.py",
                '    actions = (*fence_actions(after), build_swap(view, "resume", without))\n',
                '    actions = (build_swap(view, "resume", without),)\n',
            ),
            (
                "decide/operator_requests.py",
                "(end_s is None or end_s - view.now_s < _LEFT_S):\n",
                "view.now_s < 0:\n",
            ),
        ),
    ),
    Mutant(
        "a promotion that hangs is waited for without end",
        (
            (
                "decide/promotion.py",
                "    if waited_s < view.policy.promote_patience_s:\n",
                "    if waited_s >= 0:\n",
            ),
        ),
    ),
    Mutant(
        "an offered handover is waited for without end",
        (
            (
                "decide/leader.py",
                "    if waited_s < view.policy.handover_patience_s:\n",
                "    if waited_s >= 0:\n",
            ),
        ),
    ),
    Mutant(
        "a standby that is silent is waited for without end",
        (
            (
                "decide/sync_set.py",
                "    if relieved or lost:\n",
                "    if relieved:\n",
            ),
        ),
    ),
    Mutant(
        "commits wait for nobody although a standby is recorded",
        (
            (
                "decide/sync_set.py",
                "    if not view.server.sync_names or busy or not is_solo_confirmed(view):\n",
                "    if not view.server.sync_names or busy:\n",
            ),
            (
                "decide/sync_set.py",
                "return _maintain_sync_standby(view)\n",
                "return _maintain_sync_standby(view) or "
                "(None if _choose_sync_candidate(view) else clear_sync_standby_names(view))\n",
            ),
            (
                "decide/sync_set.py",
                "    if view.server.admits_clients and view.server.sync_names != (holder,):\n",
                "    if view.now_s < 0:\n",
            ),
        ),
    ),
    Mutant(
        "what was known of an earlier life counts as confirmed",
        (
            (
                "decide/primary_permission.py",
                "    return _is_renewed_this_term(view) or view.store.saw_term_begin\n",
                "    return True\n",
            ),
            (
                "decide/leader.py",
                "        return replace(decision, actions=(*told, build_renewal(view), *others))\n",
                "        return replace(decision, actions=(*decision.actions, build_renewal(view)))\n",
            ),
        ),
    ),
    Mutant(
        "a crashed primary is started as a standby's copy would be",
        (
            (
                "decide/leader.py",
                "    role = PostgresRole.PRIMARY if data.was_primary else PostgresRole.STANDBY\n",
                "    role = PostgresRole.STANDBY\n",
            ),
        ),
    ),
    Mutant(
        "a standby without room claims",
        (
            (
                "decide/election.py",
                "        and view.server.disk_free >= view.policy.disk_floor\n",
                "",
            ),
        ),
    ),
    Mutant(
        "clients come in before commits are proven to wait",
        (
            (
                "decide/leader.py",
                "sync_names == state.sync and view.server.sync_since is not None\n",
                "sync_names == state.sync\n",
            ),
        ),
    ),
)
