"""Builds this node's member record, and decides when to publish it in etcd."""

from dataclasses import fields, replace
from operator import attrgetter

from flightmode.decide.detect_leader_host_loss import (
    longer_wait_reason,
    missing_heartbeat_warning,
    missing_promise_warning,
    term_if_leader_lost,
)
from flightmode.decide.duplicate_node_name import must_not_publish
from flightmode.decide.etcd_upkeep import etcd_quota_warnings
from flightmode.decide.major_upgrade.shared_rules import local_upgrade_report
from flightmode.decide.recovery.answer_survey import add_wal_end, has_replayed_all
from flightmode.decide.wal_order import summarize_witness_wal
from flightmode.errors import (
    CommitsLowered,
    FlightmodeError,
    HeartbeatsMissing,
    LocaleUnfit,
    ProbeFails,
    RecordUnreadable,
    ServerRefusedConnection,
    SettingReverted,
    SettingsRefused,
    StoreHalfFull,
    UnsafeSettingChanged,
)
from flightmode.model.cluster.action import Detach, Publish, SwapState
from flightmode.model.cluster.cluster_state import RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.latency_timing_rules import NEAR_S, longest_round_trip_s
from flightmode.model.cluster.member import NO_FENCE, MemberRecord
from flightmode.model.cluster.view import View
from flightmode.model.postgres.major_upgrade import UpgradePhase
from flightmode.model.postgres.postgres_state import PhysicalSlot, PostgresRunState

_FEW = 5
# In round trips: about two iterations of the loop.
_PUT_OFF = 8
_UNWRITTEN_S = 10.0
_OFTEN_CHANGES = {
    "position",
    "replayed",
    "has_replayed_all",
    "oldest_wal",
    "disk_free",
    "warnings",
    "slots",
    "readiness",
    "round_trips",
    "secrets",
    "wall_s",
    "witness_wal",
    "witness_lacks_since_wall_s",
}
_LASTING = attrgetter(*(each.name for each in fields(MemberRecord) if each.name not in _OFTEN_CHANGES))
_HELD = attrgetter(*(each.name for each in fields(PhysicalSlot) if each.name != "active"))


KEPT = "PostgreSQL keeps the settings of before"
"""The suffix of a warning about configured settings that PostgreSQL has refused."""


def add_publish_if_due(view: View, decision: Decision) -> Decision:
    """Add a Publish action if one is due, or if the record has an important change.

    A change waits during the urgent steps of a failover. A node also publishes while etcd refuses
    writes, because the first accepted write shows all nodes that etcd has recovered.
    """
    refuses = view.store.refuses_since_s is not None
    if not (view.store.reachable or refuses) or must_not_publish(view):
        return decision
    memory = decision.memory
    member = add_wal_end(view, add_witness_wal(view, _build_member_record(view, decision)))
    hurries = _is_changing_leader(view, decision)
    every_s = view.policy.renew_every_s + (_max_publish_delay_s(view) if hurries else 0.0)
    due = view.now_s - memory.published_s >= every_s
    waits = refuses or hurries or not _is_urgent_change(view, _last_published_record(view), member)
    if waits and not due:
        return decision
    memory = replace(memory, published=member, published_s=view.now_s)
    return replace(decision, actions=(*decision.actions, Publish(member)), memory=memory)


def _is_changing_leader(view: View, decision: Decision) -> bool:
    """Whether this node is handing over, detaching, claiming or promoting.

    No client can write until these steps end, and they don't need the member record.
    """
    state = view.store.state
    promotes = state is not None and state.leader == view.me.name
    return (promotes and view.server.run is PostgresRunState.STANDBY) or any(
        isinstance(action, Detach) or (isinstance(action, SwapState) and action.purpose in ("hand over", "claim"))
        for action in decision.actions
    )


def _max_publish_delay_s(view: View) -> float:
    """How long an urgent step may put off a routine record, which costs it two round trips.

    The record must stay fresh, also if a packet is lost.
    """
    round_trip_s = longest_round_trip_s(view.listening.round_trips)
    spare_s = max(0.0, view.policy.member_fresh_s - view.policy.renew_every_s)
    return 0.0 if round_trip_s < NEAR_S else min(_PUT_OFF * round_trip_s, spare_s / 3)


def _last_published_record(view: View) -> MemberRecord | None:
    """Return this machine's record as etcd shows it, or else the last one that it published.

    The two can differ, because a delayed write may overwrite a newer one.
    """
    shown = view.store.find_member(view.me.name)
    return shown if shown and shown.machine == view.machine else view.memory.published


def _is_planned_stop_near(view: View, memory: DecisionMemory) -> bool:
    """Whether a requested stop of the primary is near, so that proxies must hold clients (S7)."""
    planned = memory.task is not None and memory.task_stage == "stop"
    return (planned or _is_stopping_for_upgrade(view)) and view.server.run is PostgresRunState.PRIMARY


def _is_stopping_for_upgrade(view: View) -> bool:
    upgrade = None if view.store.state is None else view.store.state.upgrade
    return upgrade is not None and upgrade.phase is UpgradePhase.STOPPING


def _is_urgent_change(view: View, before: MemberRecord | None, now: MemberRecord) -> bool:
    """Whether other nodes wait for this change. During a switchover, every change counts."""
    if before is None:
        return True
    # Each record wakes every agent and proxy. These two would do so while no client can write.
    state = view.store.state
    if state is not None and state.handover is not None and now.run is PostgresRunState.DYING:
        return False
    if state is not None and state.leader != view.me.name and now.run is PostgresRunState.STOPPED:
        before = replace(before, term=now.term)
    if any(request.kind is RequestKind.SWITCHOVER for request in view.store.requests):
        return before != now
    if _is_stopping_for_upgrade(view) and before.replayed != now.replayed:
        return True
    return differs_materially(before, now)


def differs_materially(before: MemberRecord, now: MemberRecord) -> bool:
    """Whether the records differ in more than the fields that change often, such as positions."""
    return _LASTING(before) != _LASTING(now) or _slots_without_active_flag(before.slots) != _slots_without_active_flag(
        now.slots
    )


def _slots_without_active_flag(slots: tuple[PhysicalSlot, ...]) -> list[object]:
    """Return the slots' fields, without `active`."""
    return [_HELD(slot) for slot in slots]


def _build_member_record(view: View, decision: Decision) -> MemberRecord:
    server, data = view.server, view.server.data
    return MemberRecord(
        name=view.me.name,
        kind=view.me.kind,
        version=view.version,
        machine=view.machine,
        term=view.memory.term,
        run=server.run,
        system_identifier=None if data is None else data.system_identifier,
        history=server.history,
        position=server.position,
        replayed=server.replayed,
        following=server.following,
        streaming=server.receiver is not None and server.receiver.streaming,
        slots=server.slots,
        admits_clients=server.admits_clients,
        job=None if view.job is None else view.job.kind,
        problem=decision.problem,
        disk_free=round(server.disk_free, 2),
        fence_level=view.fence.level if view.fence.reachable else NO_FENCE,
        pending_restart=server.pending_restart,
        warnings=_local_warnings(view),
        suspects=term_if_leader_lost(view),
        waited_because=longer_wait_reason(view),
        takes_up=True,
        fence_term=view.fence.term if view.fence.reachable else 0,
        parting=_is_planned_stop_near(view, decision.memory),
        oldest_wal=server.oldest_wal,
        readiness=view.survey.readiness_if_fresh(view.now_s),
        certificate_ends_wall_s=view.certificate_ends_s,
        wall_s=float(int(view.wall_s)),
        replaced=server.replaced,
        writes_fail=_write_probe_failure(view),
        refused_login=view.logins.refused,
        accepted_logins=view.logins.accepted,
        round_trips=view.listening.round_trips,
        upgrade=local_upgrade_report(view),
        secrets=view.survey.secrets,
        slow_disk=view.survey.slow_disk,
        knows_witness_wal=True,
        has_replayed_all=has_replayed_all(view),
        survey_id=decision.memory.survey_id,
        reports_wal_end=True,
        wal_proven_in_boot=None if view.memory.is_wal_unproven else view.boot_id,
    )


def _write_probe_failure(view: View) -> str | None:
    """Return why the primary fails its write probe, once that has lasted.

    Probes also fail while PostgreSQL starts.  That time does not count.
    """
    since_s, primary_s = view.probe.unwritten_since_s, view.memory.primary_since_s
    if since_s is None or primary_s is None or view.server.run is not PostgresRunState.PRIMARY:
        return None
    lasts = view.now_s - max(since_s, primary_s) >= _UNWRITTEN_S
    return view.probe.unwritten_why.partition("\n")[0][:300] if lasts else None


def _local_warnings(view: View) -> tuple[str, ...]:
    """Return the warnings that only this node knows, each with its code (errors/node_reports.py).

    Readers of the record derive all other findings themselves (preflight/).
    """
    lowered = [f"synchronous_commit is lowered for {who}" for who in view.server.lowered_commit]
    warnings = _truncate_warnings(CommitsLowered, lowered)
    warnings += [UnsafeSettingChanged.with_code(_unsafe_setting_warning(stray)) for stray in view.server.stray_settings]
    warnings += [LocaleUnfit.with_code(unfit) for unfit in view.server.unfit_locales]
    refused = view.server.refused_settings
    warnings += [SettingsRefused.with_code(f"{each}: {KEPT}") for each in refused]
    taken = ", ".join(view.server.taken_out)
    if taken:
        warnings.append(SettingReverted.with_code(f"removed a manual setting of {taken}: Flightmode manages it"))
    for copy in view.server.damaged_conf:
        loss = f"a damaged file may have lost some of your settings: check them, and delete {copy}"
        warnings.append(SettingReverted.with_code(loss))
    if view.server.last_words and view.server.run in (PostgresRunState.STARTING, PostgresRunState.SILENT):
        warnings.append(ServerRefusedConnection.with_code(f"PostgreSQL refuses logins: {view.server.last_words}"))
    elif (login := view.logins.refused) is not None:
        refusal = f"PostgreSQL refuses logins to {login.database or 'any database'}: {login.why}"
        warnings.append(ServerRefusedConnection.with_code(refusal))
    if view.probe.failing_since_s is not None:
        warnings.append(ProbeFails.with_code(f"PostgreSQL fails its probe: {view.probe.why}"))
    unread = [f"this version cannot read an entry in etcd: {key}" for key in view.store.unreadable]
    warnings += _truncate_warnings(RecordUnreadable, unread)
    warnings += [StoreHalfFull.with_code(each) for each in etcd_quota_warnings(view)]
    deaf = missing_heartbeat_warning(view)
    if deaf is not None:
        warnings.append(HeartbeatsMissing.with_code(f"detecting a lost primary takes the whole ttl; {deaf}"))
    silence = missing_promise_warning(view)
    if silence is not None:
        warnings.append(HeartbeatsMissing.with_code(f"an outage of etcd would stop writes; {silence}"))
    return tuple(warnings)


def _unsafe_setting_warning(stray: str) -> str:
    """Build the warning for an unsafe `name = value`.

    It asks the user to reset the value, because the agent removes only reserved settings.
    """
    name = stray.partition(" ")[0]
    return f"{stray}: this value is unsafe; remove it with ALTER SYSTEM RESET {name}"


def _truncate_warnings(kind: type[FlightmodeError], warnings: list[str]) -> list[str]:
    """Keep only the first few warnings.

    There may be thousands, and they go to etcd every second.
    """
    more = len(warnings) - _FEW
    shown = [*warnings[:_FEW], f"and {more} more of this kind"] if more > 0 else warnings
    return [kind.with_code(text) for text in shown]


def add_witness_wal(view: View, record: MemberRecord) -> MemberRecord:
    """Add how far the witness is, and since when it lacks WAL.

    A leader whose PostgreSQL is down repeats its last report: a forced failover needs it then.
    A new term and a new agent process count the time from zero.
    """
    progress = summarize_witness_wal(view)
    if progress is None:
        last = view.memory.published or view.store.find_member(record.name)
        if last is None or last.witness_wal is None or last.term != record.term:
            return record
        # A server that does not answer may have stopped waiting, and still acknowledge commits.
        may_commit = record.run in (PostgresRunState.PRIMARY, PostgresRunState.SILENT)
        # A failed witness takes etcd's majority with it, so the end of the wait was not reported.
        is_awaited = last.witness_wal.is_awaited and not view.memory.is_without_witness
        return record if may_commit else replace(record, witness_wal=replace(last.witness_wal, is_awaited=is_awaited))
    last, since_s = view.memory.published, None
    if not progress.is_keeping_up and _should_have_wal(view, progress.witness):
        since_s = (last.witness_lacks_since_wall_s if last and last.term == record.term else None) or record.wall_s
    return replace(record, witness_wal=progress, witness_lacks_since_wall_s=since_s)


def _should_have_wal(view: View, witness: str) -> bool:
    """Whether the witness runs, and no running node still has a release without its WAL."""
    fresh = (seen.member for seen in view.store.members if view.now_s - seen.changed_s <= view.policy.member_fresh_s)
    knows = {each.name: each.knows_witness_wal for each in fresh}
    return witness in knows and all(knows.values())
