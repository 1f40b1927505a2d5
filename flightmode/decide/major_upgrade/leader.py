"""The leader's steps of a major upgrade (S12).

Once pg_upgrade has begun, this node's old directory never starts again. The old version then comes
back only by the standby's claim, or by a person's restore. That claim and the swap to the new
version compare with the same key, so at most one of them happens.
"""

from dataclasses import replace

from flightmode.decide.builders import SOON_S, answer
from flightmode.decide.forced_failover import gives_way
from flightmode.decide.major_upgrade import begin
from flightmode.decide.major_upgrade.facts import (
    WAITS_S,
    given_up,
    may_try,
    recorded,
    report_of,
    stage_of,
    take,
    trouble,
    wait,
)
from flightmode.decide.members import fresh
from flightmode.decide.permission import confirmed, deadline_s, renew, state_of
from flightmode.decide.quorum import alive
from flightmode.decide.requests import asked, planned_stop
from flightmode.decide.unusable_data import wrong_data
from flightmode.model.action import KillRemnants, Prepare, StartPostgres
from flightmode.model.cluster import Mode, RequestKind
from flightmode.model.decision import Decision
from flightmode.model.major_directory import Stage
from flightmode.model.major_upgrade import IN_BETWEEN, STANDBY_STARTS_S, Phase, Step, Upgrade
from flightmode.model.server import Role, Run
from flightmode.model.view import JobKind, JobResult, View

# How long after the deadline a standby may take to claim, before this node goes on alone.
_CLAIMS_S = 10.0


def upgrading(view: View) -> Decision | None:
    """The leader's next step of an upgrade; None: the ordinary rules decide."""
    request, upgrade = asked(view, RequestKind.MAJOR_UPGRADE), state_of(view).upgrade
    if request is not None and request.expires_wall_s >= view.wall_s:
        return begin.requested(view, request)
    if upgrade is None:
        return None
    if upgrade.phase is Phase.PREPARING:
        return begin.preparing(view, upgrade)
    if upgrade.phase is Phase.STOPPING:
        return _stopping(_not_crashed(view), upgrade)
    if upgrade.phase in IN_BETWEEN:
        return _in_between(_not_crashed(view), upgrade)
    if upgrade.phase is Phase.STARTING:
        return _starting(view, upgrade)
    return _finishing(view, upgrade) if upgrade.phase is Phase.FINISHING else None


def stranded_gives_way(view: View) -> Decision | None:
    """Make way for a forced failover to a third node, if neither version can start here."""
    upgrade = state_of(view).upgrade
    returns = upgrade is not None and upgrade.phase is Phase.RETURNING
    if not returns or stage_of(view) not in (Stage.NONE, Stage.BUILDING):
        return None
    return gives_way(view, "pg_upgrade did not finish")


def _not_crashed(view: View) -> View:
    """PostgreSQL is down on purpose. If the upgrade is given up, it starts here again."""
    return replace(view, memory=replace(view.memory, crashed=False))


def _result(view: View, kind: str) -> JobResult | None:
    """The result of an ordinary job, if it ended during this upgrade."""
    result = view.result(kind)
    return result if result is not None and result.ended_s >= view.major.since_s else None


# ------------------------------------------------------------------ the old primary stops


def _stopping(view: View, upgrade: Upgrade) -> Decision:
    if view.job is not None and view.wall_s < upgrade.deadline_wall_s:
        return wait(view, f"clients are held; waiting for the job: {view.job.kind}")
    stop, data = _result(view, JobKind.STOP), view.server.data
    why = trouble(view, upgrade) or (None if stop is None else stop.error)
    if why is not None:
        return given_up(view, upgrade, why)
    if stop is None and view.server.run is Run.PRIMARY:
        action = replace(planned_stop(view), notes_slots=True)
        why = "stopping PostgreSQL for the upgrade"
        return answer(view, "major upgrade: stop", why, action, wake_s=WAITS_S)
    down = stop is not None and view.server.run is Run.STOPPED
    if stop is None or not down or data is None or data.control_state != "shut down":
        return given_up(view, upgrade, "PostgreSQL did not stop cleanly")
    member = view.store.member(upgrade.standby)
    late = view.now_s - stop.ended_s > view.policy.switchover_patience_s
    if member is None or late or not fresh(view, upgrade.standby):
        return given_up(view, upgrade, f"{upgrade.standby} did not replay the last WAL in time")
    if member.run is not Run.STANDBY or member.replayed <= data.position:
        return wait(view, f"waiting until {member.name} has replayed all WAL, to {data.position}")
    at_end = replace(upgrade, stopped_at=data.position, stopped_timeline=data.timeline)
    stopped = recorded(view, replace(at_end, phase=Phase.UPGRADING))
    why = f"{member.name} holds everything, and is the way back from now on"
    return answer(view, "major upgrade: stopped", why, stopped, wake_s=SOON_S)


# ------------------------------------------------------------------ between the versions


def _in_between(view: View, upgrade: Upgrade) -> Decision:
    returns, lost = upgrade.phase is Phase.RETURNING, _standby_lost(view, upgrade)
    why = upgrade.why if returns else trouble(view, upgrade) or _broken(view, upgrade)
    if stage_of(view) is Stage.PREPARED and view.major.job is None:
        if why is not None or not fresh(view, upgrade.standby):
            return given_up(view, upgrade, why or f"{upgrade.standby} is silent")
    elif why is not None and not returns:
        back = recorded(view, replace(upgrade, phase=Phase.RETURNING, why=why))
        told = f"{why}: inviting {upgrade.standby} to lead with PostgreSQL {upgrade.old_major}"
        return answer(view, "major upgrade: return", told, back, wake_s=SOON_S)
    if returns and not lost:
        return wait(view, f"waiting for {upgrade.standby} to take over with the old version")
    if returns and _is_restored(view, upgrade):
        return _with_restored_data(view, upgrade)
    unready = _towards_new_primary(view, upgrade)
    if unready is not None:
        return unready
    theirs = report_of(view, upgrade, upgrade.standby)
    if upgrade.phase is Phase.COPYING and theirs is not None and theirs.stage is Stage.BUILT:
        return _swap(view, upgrade, with_standby=True)
    if lost:
        return _swap(view, upgrade, with_standby=False)
    if upgrade.phase is Phase.COPYING:
        return wait(view, f"waiting until {upgrade.standby} has built its new directory")
    copying = recorded(view, replace(upgrade, phase=Phase.COPYING))
    why = f"PostgreSQL {upgrade.new_major} runs, closed to clients: {upgrade.standby} may copy"
    return answer(view, "major upgrade: copy", why, copying, wake_s=SOON_S)


def _standby_lost(view: View, upgrade: Upgrade) -> bool:
    """Whether the way back is gone. The new directory has every commit too, and then must serve."""
    overdue = upgrade.phase is Phase.RETURNING and view.wall_s > upgrade.deadline_wall_s + _CLAIMS_S
    return overdue or _standby_silent(view, upgrade)


def _standby_silent(view: View, upgrade: Upgrade) -> bool:
    store = view.store
    seen = next((each for each in store.members if each.member.name == upgrade.standby), None)
    heard_s = max(store.answers_since_s, -1e9 if seen is None else seen.changed_s)
    return view.now_s - heard_s > view.policy.ttl_s


def _is_restored(view: View, upgrade: Upgrade) -> bool:
    """Whether a person has put a restored directory in the place of all that pg_upgrade touched.

    The upgrade's own files must be gone too: their removal would set the data directory aside.
    """
    data = view.server.data
    if data is None or wrong_data(view, data) is not None or stage_of(view) is not Stage.NONE:
        return False
    return 0 < upgrade.stopped_timeline < data.timeline


def _with_restored_data(view: View, upgrade: Upgrade) -> Decision:
    """End the upgrade, alone. The other nodes may hold later commits, so they are passed over."""
    state, standby = state_of(view), view.store.member(upgrade.standby)
    if standby is not None and standby.run is not Run.ABSENT and not _standby_silent(view, upgrade):
        why = f"{standby.name} is back, and may have more commits than the restored data"
        return wait(view, why, f"FM615: {why}")
    others = {*state.passed_over, *state.sync, *view.policy.databases} - {view.me.name}
    alone = replace(state, mode=Mode.SOLO, sync=(), passed_over=tuple(sorted(others)))
    why = f"{upgrade.why}; then a person restored the backups"
    return given_up(view, replace(upgrade, may_lack_commits=True), why, alone)


def _broken(view: View, upgrade: Upgrade) -> str | None:
    """A failure on this node that no step has reported."""
    if view.job is not None or view.major.job is not None:
        return None
    if stage_of(view) in (Stage.NONE, Stage.BUILDING):
        return f"pg_upgrade was interrupted on {view.me.name}"
    start, prepare = _result(view, JobKind.START), _result(view, JobKind.PREPARE)
    if start is not None and view.server.run is Run.STOPPED:
        said = start.error or view.server.last_words or "it exited"
        return f"PostgreSQL {upgrade.new_major} does not run on {view.me.name}: {said}"
    return None if prepare is None else prepare.error


def _towards_new_primary(view: View, upgrade: Upgrade) -> Decision | None:
    """The next step until the new version runs here, closed to clients; None: it does."""
    job, stage, term = view.major.job or view.job, stage_of(view), state_of(view).term
    if job is not None:
        return wait(view, f"clients are held; waiting for the job: {job.kind}")
    if stage is Stage.PREPARED:
        return _step(view, upgrade, Step.UPGRADE)
    if stage is Stage.BUILT:
        return _step(view, upgrade, Step.SWITCH)
    if stage is not Stage.SWITCHED:
        why = f"the upgrade failed here, and only {upgrade.standby} can bring the old version back"
        return wait(view, why, f"FM615: {why}" if upgrade.phase is Phase.RETURNING else None)
    if view.server.run is Run.STOPPED:
        return _start(view, upgrade)
    if view.server.run is Run.DYING and view.fence.reachable:
        why = "PostgreSQL is dead, but some of its processes remain: killing them"
        return answer(view, "major upgrade: remnants", why, KillRemnants(term), wake_s=SOON_S)
    if view.server.run is not Run.PRIMARY:
        return wait(view, f"waiting for PostgreSQL {upgrade.new_major} to come up")
    if not view.server.prepared:
        slots = tuple(name for name in view.policy.databases if name != view.me.name)
        why = "making sure that Flightmode's roles and a slot for each standby exist"
        return answer(view, "major upgrade: prepare", why, Prepare(term, slots), wake_s=WAITS_S)
    carried = view.major.result(Step.CARRY_OVER)
    if carried is None or carried.error is not None:
        return _step(view, upgrade, Step.CARRY_OVER)
    return None


def _step(view: View, upgrade: Upgrade, step: Step) -> Decision:
    if not may_try(view, step, view.policy.job_retry_s):
        return wait(view, f"the step `{step}` failed; trying again shortly")
    why = f"clients are held; the next step is: {step}"
    return answer(view, f"major upgrade: {step}", why, take(view, upgrade, step), wake_s=WAITS_S)


def _start(view: View, upgrade: Upgrade) -> Decision:
    start, end_s = _result(view, JobKind.START), deadline_s(view)
    if start is not None and view.now_s - start.ended_s < view.policy.job_retry_s:
        return wait(view, f"PostgreSQL {upgrade.new_major} did not start; trying again shortly")
    if not confirmed(view) or end_s is None or end_s - view.now_s < 1.0:
        return answer(view, "leading: confirm", "confirming the term", renew(view), wake_s=SOON_S)
    action = StartPostgres(Role.PRIMARY, state_of(view).term, end_s, following=None)
    why = f"starting PostgreSQL {upgrade.new_major}, closed to clients"
    return answer(view, "major upgrade: start", why, action, wake_s=SOON_S)


def _swap(view: View, upgrade: Upgrade, *, with_standby: bool) -> Decision:
    """The point of no return. A standby stays promotable only with its new directory."""
    assert view.server.data is not None
    identifier = view.server.data.system_identifier
    state = replace(state_of(view), system_identifier=identifier, timeline=0)
    if not with_standby:
        state = replace(state, mode=Mode.SOLO, sync=())
    swapped = replace(
        upgrade,
        phase=Phase.STARTING,
        new_identifier=identifier,
        standby_built=with_standby,
        swapped_wall_s=view.wall_s,
        why="" if with_standby else f"{upgrade.standby} was lost meanwhile, and needs a new copy",
    )
    why = f"the cluster runs PostgreSQL {upgrade.new_major} from now on"
    return answer(view, "major upgrade: swap", why, recorded(view, swapped, state), wake_s=SOON_S)


# ------------------------------------------------------------------ after the swap


def _starting(view: View, upgrade: Upgrade) -> Decision | None:
    """Give the standby the time to start. S8 then admits clients once commits wait for it."""
    if view.server.run is not Run.PRIMARY or not confirmed(view):
        return None
    if view.server.admits_clients:
        released = replace(upgrade, phase=Phase.FINISHING, released_wall_s=view.wall_s)
        why = f"PostgreSQL {upgrade.new_major} serves clients"
        return answer(view, "major upgrade: serve", why, recorded(view, released), wake_s=SOON_S)
    name, theirs = upgrade.standby, report_of(view, upgrade, upgrade.standby)
    comes = theirs is not None and theirs.error is None and fresh(view, name)
    early = view.wall_s < (upgrade.swapped_wall_s or 0.0) + STANDBY_STARTS_S
    if name in state_of(view).sync and comes and early and not alive(view, name):
        return wait(view, f"clients are held until {name} streams from the new version")
    return None


def _finishing(view: View, upgrade: Upgrade) -> Decision | None:
    """End the upgrade when the last step has run. If it failed, the background repeats it."""
    result = view.major.result(Step.FINISH)
    if stage_of(view) in (None, Stage.SWITCHED) and result is None:
        return None
    if view.server.run is not Run.PRIMARY:
        return None
    left = () if view.major.progress is None else view.major.progress.warnings
    why = "; ".join(filter(None, (upgrade.why, None if result is None else result.error, *left)))[
        :1000
    ]
    done = replace(upgrade, phase=Phase.DONE, why=why, ended_wall_s=view.wall_s)
    told = f"the upgrade to PostgreSQL {upgrade.new_major} is complete"
    return answer(view, "major upgrade: done", told, recorded(view, done), wake_s=SOON_S)
