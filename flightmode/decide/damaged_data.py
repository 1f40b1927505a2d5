"""Judges whether a standby's data is damaged, and when the node replaces it by a new copy (S9).

A copy helps only against a cause in the data directory.  So the error must show such a cause, and must have lasted.
This rule only asks for the copy.  `follower.py` takes it like any other: from a running primary, outside the sync set,
and beside the old data, which `only_copy.py` judges.  Source of the SQLSTATEs: PostgreSQL's manual, appendix A.
"""

import re
from dataclasses import replace
from typing import Final

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.operator_requests import build_planned_stop
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.decide.rejoin_backoff import find_failed_attempt
from flightmode.model.cluster.action import Clone
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.login_refusal import LoginRefusal
from flightmode.model.postgres.server_failure import FailureStage, ServerFailure

COPY_AFTER_S: Final = 15.0
_COPY_AGAIN_S: Final = 6 * 3600.0
"""Damage that returns this soon is the disk's, and each copy leaves an old directory on it."""

_BAD_FILE: Final = ("XX", "58")
"""A file is corrupt, missing or unreadable.  XX000 also stands for every error without a code of its own."""
_NO_FILE: Final = "58P01"
_OF_MACHINE: Final = ("53", "42501", "F0")
"""Disk space, memory or another resource has run out, a permission is missing, or a file of settings is wrong."""
_OF_MACHINE_WORDS: Final = re.compile(
    "No space left|quota exceeded|Permission denied|not permitted|Read-only file system|Too many open files"
    "|out of (shared )?memory|Cannot allocate|parameter|max_[a-z_]+|recovery[ _]target"
    # These two may be links to a disk that is not mounted yet.
    r'|directory "(pg_tblspc/\d+|pg_wal)"'
)
"""The same causes, for an error whose SQLSTATE is XX000 or is not in the log."""
_NO_CATALOG: Final = re.compile('(role "postgres"|database "(postgres|template1)") does not exist')
"""The catalogs of roles and databases seem to be empty if their files are full of NUL bytes."""
_QUOTE: Final = re.compile('["«»]')
_DATA_PATH: Final = re.compile(r"(?<![\w/])(base|global|pg_[a-z_]+)/|control file|directory \"pg_", re.ASCII)
_LIBRARY: Final = re.compile(r"\.so\b")


def is_login_refused_for_damage(refused: LoginRefusal) -> bool:
    """Whether this refusal shows damaged data, given that the primary accepts the login."""
    if _is_caused_elsewhere(refused.sqlstate, refused.why):
        return False
    return refused.sqlstate.startswith(_BAD_FILE) or bool(
        _DATA_PATH.search(refused.why) or _NO_CATALOG.search(refused.why)
    )


def is_failure_caused_by_data(failure: ServerFailure) -> bool:
    """Whether a new copy would end this failure.  An error of the postmaster counts only if it names a data file."""
    if failure.stage in (FailureStage.CONTROL_FILES, FailureStage.WAL_GONE, FailureStage.COMMIT_STATUS):
        return True
    if _is_caused_elsewhere(failure.sqlstate, f"{failure.message} {failure.detail}"):
        return False
    return failure.stage is FailureStage.RECOVERY or bool(_DATA_PATH.search(failure.message))


def _is_caused_elsewhere(sqlstate: str, message: str) -> bool:
    """Whether the cause lies outside the data directory: resources, permissions, settings or a library."""
    if sqlstate.startswith(_OF_MACHINE) or _OF_MACHINE_WORDS.search(message):
        return True
    if sqlstate == _NO_FILE and _QUOTE.search(message):
        return not _DATA_PATH.search(message)
    return bool(_LIBRARY.search(message))


def _find_damage(view: View) -> ServerFailure | None:
    failure = view.server.failure
    if failure is None or view.server.disk_free < view.policy.disk_floor:
        return None
    return failure if is_failure_caused_by_data(failure) else None


def _has_failure_lasted(view: View) -> bool:
    since_s = view.memory.failing_since_s
    return since_s is not None and view.now_s - since_s >= COPY_AFTER_S


def _is_copy_rate_limited(view: View) -> bool:
    """Whether the last copy for damage is recent, or has not helped.  A copy that failed does not count."""
    copied_s = view.memory.found_damaged_s
    if copied_s is None:
        return False
    clone = view.job_result(JobKind.CLONE)
    if clone is not None and clone.error is not None and clone.ended_s >= copied_s:
        return False
    since_s = view.memory.failing_since_s
    has_not_helped = since_s is not None and since_s <= copied_s
    return has_not_helped or view.now_s - copied_s < _COPY_AGAIN_S


def _may_take_copy(view: View) -> bool:
    return view.job is None and cluster_state_of(view).pause is None and not _is_copy_rate_limited(view)


def stop_for_new_copy(view: View, symptom: str) -> Decision | None:
    """Stop a damaged standby that runs, unless it may take no copy now.  A rewind replaces only changed pages."""
    if not _may_take_copy(view):
        return None
    why = f"{symptom}: it needs a new copy of the data"
    memory = replace(view.memory, task=None, task_stage="clone", task_since_s=view.now_s, found_damaged_s=view.now_s)
    return make_decision(view, "following: damaged", why, build_planned_stop(view), memory=memory, wake_s=SOON_S)


def stop_endless_recovery(view: View, leader: MemberRecord | None) -> Decision | None:
    """Stop a standby that would never come up, because a segment of its own WAL is damaged."""
    damage = _find_damage(view)
    if leader is None or damage is None or damage.stage is not FailureStage.WAL_GONE or not _has_failure_lasted(view):
        return None
    return stop_for_new_copy(view, f"PostgreSQL can't read its own WAL, and {leader.name} answers: {damage.message}")


def stop_standby_without_commits(view: View) -> Decision | None:
    """Stop a standby whose pg_xact lacks commits, even if it can take no copy now, because it must not be promoted.

    Its data is marked as damaged once it has stopped.  So it does not start again, and `needs_new_copy` applies.
    """
    failure = view.server.failure
    if failure is None or failure.stage is not FailureStage.COMMIT_STATUS or view.job is not None:
        return None
    why = f"{failure.message}: stopping PostgreSQL, because it does not see all committed rows"
    return make_decision(view, "following: damaged", why, build_planned_stop(view), wake_s=SOON_S)


def needs_new_copy(view: View) -> bool:
    """Whether this stopped node takes a new copy now, if a primary runs."""
    damage = _find_damage(view)
    if damage is None or not _has_failure_lasted(view) or not _may_take_copy(view):
        return False
    if damage.stage is FailureStage.CONTROL_FILES:
        return True
    # One exit is no proof.  And a start follows each failed copy, because a person may have repaired the file.
    attempt = find_failed_attempt(view, view.memory)
    if attempt is None or attempt.kind != JobKind.START or attempt.error is not None:
        return False
    return view.memory.failing_since_s is not None and attempt.ended_s > view.memory.failing_since_s


def note_new_copy(view: View, decision: Decision) -> Decision:
    """If the decision begins the copy that `needs_new_copy` has asked for, remember that, and give the reason."""
    if view.server.failure is None or not any(isinstance(action, Clone) for action in decision.actions):
        return decision
    why = f"this node takes a new copy, because its data is damaged ({view.server.failure.message}): {decision.why}"
    return replace(decision, why=why, memory=replace(decision.memory, found_damaged_s=view.now_s))


def report_damage(view: View, decision: Decision) -> Decision:
    """Add to the problem of a node that does not run what is damaged, and whether a person must act."""
    damage = _find_damage(view)
    if damage is None:
        return decision
    code = "FM605" if damage.stage is FailureStage.CONTROL_FILES else "FM612"
    problem = decision.problem or f"{code}: PostgreSQL does not start"
    if damage.message not in problem:
        problem += f": {damage.message}"
    if view.job is not None and view.job.kind == JobKind.CLONE:
        outlook = "Its data is damaged, so it is taking a new copy"
    elif _is_copy_rate_limited(view):
        outlook = (
            "It has already taken a new copy because of damaged data, so it takes no other now: "
            f"check its disk, and then type `flightmode reinit {view.me.name}`"
        )
    else:
        outlook = "Its data seems damaged: if that lasts, it takes a new copy from the primary by itself"
    return replace(decision, problem=f"{problem}. {outlook}")
