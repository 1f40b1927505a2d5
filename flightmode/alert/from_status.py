"""Turns the findings of `flightmode status` into signals, each with a level and a delay."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from flightmode.alert.signal import Level, Signal
from flightmode.alert.stretches import Got
from flightmode.errors import AgentsSilent, FailoverWorked
from flightmode.errors.notify import UpgradeGivenUp
from flightmode.model.cluster import is_planned
from flightmode.model.customers import Verdict
from flightmode.model.status import Status, StatusFinding
from flightmode.model.worker_lease import TAKE_OVER_S
from flightmode.parts.app.rules.worker_findings import WORK_STOPS, FilesOnOneMachine, WorkerNowhere
from flightmode.parts.cache.rules.findings import CacheDown, CacheFull
from flightmode.parts.entry.rules import shortfalls as entry_lacks
from flightmode.parts.entry.rules.facts import PLANNED_S
from flightmode.preflight import shortfalls as lacks
from flightmode.preflight.proofs import ServiceOutOfReach, ServiceUnproved

BLIND: Final = AgentsSilent.code
"""The code of the signal that no node answers."""

STOPPED: Final = "Your customers can't save anything."
HURT: Final = "Your customers get errors or have to wait."
PERHAPS: Final = "Your customers probably can't save anything."
"""For a node that can't tell whether it is cut off, or is the last one left."""
_NEXT: Final = "Your customers are served, but the next failure would stop them."
_EXPIRES: Final = "Your customers are served, but a certificate expires soon."
_NOTHING: Final = "Your customers notice nothing."
_NO_CACHE: Final = "Your application has no cache, so your customers may get errors."
_CACHE_FULL: Final = "Your cache is about to refuse new tasks, so your customers may get errors."
_NO_WORK: Final = "Your customers are served, but background work may have stopped."

FAILOVER_S: Final = 8.0
"""A failover that keeps its promise is over by then: only what lasts longer is an alarm."""
_MEASURED_S: Final = 3.0
"""Measured harm has already lasted.  With a look every 5 s, it rings within `FAILOVER_S`."""
_LEAVES_DNS_S: Final = 25.0
"""A dead address is out of DNS by then, also if the duty `dns` has to pass to another node."""
_STEERED: Final = frozenset({entry_lacks.DeadAddress.code, entry_lacks.AddressFails.code})
"""A steward usually ends these by itself."""
_BURST_S: Final = 25.0
"""By then the steward has seen a full cache three times, so it is no burst of writes."""
_HEALS_S: Final = 120.0
"""A machine that reboots, or a standby that catches up, is back by then."""
_ALARM_S: Final = 1800.0
"""After this time, a warning that the next failure would turn into an outage becomes an alarm."""

_MISSED_S: Final = 3.0
"""After this time without etcd, a node counts the others as silent (`Policy.member_fresh_s`)."""
_LATE_S: Final = 6.0
"""The most time that a problem is backdated by, which is how late a steward may check.  More is not
certain: etcd may be down for hours while the nodes serve, and one is then cut off briefly."""

STOPS_CUSTOMERS: Final = frozenset({lacks.NobodyServes.code, lacks.PrimaryLost.code})
NO_PRIMARY: Final = STOPS_CUSTOMERS | {BLIND}
"""The codes that a failover or a restart shows for a moment."""
_WANTED: Final = frozenset(
    each.code
    for each in (
        lacks.Paused,
        lacks.RestartPending,
        entry_lacks.SingleEntry,
        entry_lacks.DnsUnmanaged,
        entry_lacks.SiteNotUp,
        FilesOnOneMachine,
    )
)
"""A person has chosen this, or has left it for later: they know it."""
_WANTED_FOR_S: Final = 4 * 3600.0
_PROOFS_S: Final = {ServiceOutOfReach.code: 600.0, ServiceUnproved.code: _WANTED_FOR_S}
"""Providers have short outages.  A rolling upgrade leaves nodes without proofs for a while, and a
silent steward has its own alert."""
_NOT_YET: Final = frozenset({lacks.NoCluster.code})
"""There is no cluster yet, so no customers are affected."""


def signals_of(status: Status) -> tuple[Signal, ...]:
    """Return what is wrong according to one node's /status.  An outage is one signal."""
    findings = [each for each in status.findings or () if each.code not in _NOT_YET]
    # A maintenance alerts only once it has lasted too long.  It is then an outage.
    others = tuple(
        _signal(each)
        for each in findings
        if not _hurts(each) and each.code != entry_lacks.InMaintenance.code
    )
    others = (*_join_proofs(others), *_failed_upgrade(status))
    outage = _outage(status)
    found = others if outage is None else (outage, *others)
    return tuple({each.key: each for each in found}.values())


def _join_proofs(signals: Sequence[Signal]) -> Iterator[Signal]:
    """Make one signal of all nodes' proofs.  One provider or one firewall can fail many of them."""
    yield from (each for each in signals if each.code not in _PROOFS_S)
    for code in _PROOFS_S:
        if found := [each for each in signals if each.code == code]:
            yield replace(found[0], subject="", cause="; ".join(each.cause for each in found))


def _failed_upgrade(status: Status) -> tuple[Signal, ...]:
    """The owner may have stopped watching the command.  An outage has its own alarm."""
    upgrade = status.major_upgrade
    if upgrade is None or not upgrade.just_failed:
        return ()
    customers = "Your customers had to wait, and no data was lost."
    code, command = UpgradeGivenUp.code, UpgradeGivenUp.hint
    return (Signal(code, "", Level.WARNING, customers, upgrade.says, command),)


def got_of(status: Status) -> Got:
    """Return what customers get according to one node's /status."""
    harms = _harms(status)
    if not harms:
        if status.customers == Verdict.SERVED:
            return Got.SERVED
        if status.customers == Verdict.MAINTENANCE:
            return Got.HURT
        return Got.UNKNOWN if status.writes is None else Got.UNMEASURED
    has_no_primary = harms[0].code in STOPS_CUSTOMERS
    verdict = status.customers or _verdict_of_older_node(harms[0])
    if verdict == Verdict.STOPPED:
        is_cut_off = has_no_primary and not status.store_reachable
        return Got.PROBABLY_STOPPED if is_cut_off else Got.STOPPED
    return Got.UNKNOWN if verdict == Verdict.UNKNOWN else Got.HURT


def _verdict_of_older_node(harm: StatusFinding) -> Verdict:
    if harm.code not in STOPS_CUSTOMERS:
        return Verdict.HURT
    # A node is named when only its agent is silent: its PostgreSQL may still serve.
    return Verdict.UNKNOWN if harm.node else Verdict.STOPPED


def _hurts(finding: StatusFinding) -> bool:
    return finding.hurts or finding.code in STOPS_CUSTOMERS


def _harms(status: Status) -> Sequence[StatusFinding]:
    """Return the findings that hurt customers.  The first release reports no findings at all."""
    if status.findings is not None:
        return [each for each in status.findings if _hurts(each)]
    if status.state is None or status.writes is not None:
        return ()
    return (StatusFinding(lacks.NobodyServes.code, "alarm", "No node accepts writes."),)


def _outage(status: Status) -> Signal | None:
    harms = _harms(status)
    if not harms:
        return None
    first, *further = harms
    has_no_primary = first.code in STOPS_CUSTOMERS
    is_cut_off = has_no_primary and not status.store_reachable
    blind_s = (status.store_age_s or 0.0) - _MISSED_S if is_cut_off else 0.0
    is_leaving_dns = all(each.code in _STEERED for each in harms)
    measured_s = _LEAVES_DNS_S if is_leaving_dns else _MEASURED_S
    return Signal(
        first.code,
        first.node or "",
        Level.ALARM,
        {Got.STOPPED: STOPPED, Got.HURT: HURT}.get(got_of(status), PERHAPS),
        first.what,
        first.remedy,
        after_s=FAILOVER_S if has_no_primary else measured_s,
        lasted_s=min(max(blind_s, 0.0), _LATE_S),
        hurts=True,
        causes=tuple(each.what for each in further),
        codes=tuple(dict.fromkeys(each.code for each in further)),
    )


def _signal(finding: StatusFinding) -> Signal:
    code, subject = finding.code, finding.node or ""
    cause, command = finding.what, finding.remedy
    if code in _WANTED:
        after_s = _WANTED_FOR_S
        return Signal(code, subject, Level.WARNING, _NOTHING, cause, command, after_s=after_s)
    if code in _PROOFS_S:
        after_s = _PROOFS_S[code]
        return Signal(code, subject, Level.WARNING, _NOTHING, cause, command, after_s=after_s)
    if code == CacheDown.code:
        return Signal(code, subject, Level.ALARM, _NO_CACHE, cause, command, after_s=_HEALS_S)
    if code == CacheFull.code:
        return Signal(code, subject, Level.ALARM, _CACHE_FULL, cause, command, after_s=_BURST_S)
    if code in WORK_STOPS:
        # A worker that moves runs nowhere for a while.  A flight halves the delay.
        after_s = 3 * TAKE_OVER_S if code == WorkerNowhere.code else 1.5 * _HEALS_S
        return Signal(code, subject, Level.ALARM, _NO_WORK, cause, command, after_s=after_s)
    if code == entry_lacks.Drained.code:
        customers = _NEXT if finding.level == "alarm" else _NOTHING
        signal = Signal(code, subject, Level.WARNING, customers, cause, command, after_s=PLANNED_S)
        return replace(signal, alarm_after_s=PLANNED_S + _ALARM_S)
    if finding.level != "alarm":
        return Signal(code, subject, Level.WARNING, _NOTHING, cause, command, after_s=_HEALS_S)
    return Signal(
        code,
        subject,
        Level.WARNING,
        _EXPIRES if code in entry_lacks.EXPIRIES else _NEXT,
        cause,
        command,
        after_s=_HEALS_S,
        alarm_after_s=_ALARM_S,
    )


def sooner(signal: Signal) -> Signal:
    """Shorten a signal's delays during a flight, because deputies need longer to help."""
    return replace(
        signal,
        after_s=min(signal.after_s, max(signal.after_s / 2, FAILOVER_S)),
        alarm_after_s=signal.alarm_after_s / 3,
    )


def blind(nodes: Sequence[str]) -> Signal:
    """Build the signal that no agent answers, not even the one beside this steward."""
    cause = f"None of the agents of {', '.join(nodes)} answers."
    command = (
        f"ssh root@{nodes[0]} systemctl status flightmode-agent" if nodes else "flightmode status"
    )
    return Signal(BLIND, "", Level.ALARM, PERHAPS, cause, command, after_s=3 * FAILOVER_S)


def took_over(term: int, leader: str, previous: str | None, reason: str) -> Signal | None:
    """News of a failover that worked; None for a switchover that a person asked for."""
    if previous in (None, leader) or is_planned(reason):
        return None
    cause = f"{leader} took over from {previous}: {reason}."
    customers = "Your customers waited for a moment."
    return Signal(
        FailoverWorked.code, f"term {term}", Level.NEWS, customers, cause, "flightmode why"
    )
