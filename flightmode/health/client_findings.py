"""Decides from a proxy's report whether its clients are hurt.  Causes only explain the result."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.health import classify_client_errors
from flightmode.health import finding_codes as lacks
from flightmode.health.facts import CustomerEvidence
from flightmode.health.finding import Finding
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.traffic.customer_verdict import HarmCause, HarmCauses
from flightmode.model.traffic.proxy_traffic import (
    GAVE_UP,
    NO_ROOM,
    SLOW_S,
    STALLED_S,
    PoolSlowdown,
    PoolTraffic,
    ProxyTraffic,
    RecentErrors,
)

FAILS_S: Final = 15.0
"""How long a probe must fail.  A failover or a restart of the application takes less."""
_CROWD: Final = 8
"""Few sites run this many long reports at once."""
_FEW: Final = 3
_STEADY: Final = 30
"""With fewer transactions in a minute, a pause may be chance."""
_MANY_SLOW: Final = 18
"""This many slow transactions in half a minute are more than one batch job's."""
_MOST: Final = 3
"""How many findings one proxy gets.  Sixty databases may all have the same trouble."""
_TIMEOUTS: Final = (GAVE_UP, "57014", "55P03")
"""The errors in which a wait ends."""
_LONGEST: Final = 300


def check_proxy_reports(evidence: CustomerEvidence) -> Iterator[Finding]:
    """Yield the findings of each proxy's latest report."""
    for name, traffic in evidence.fresh_proxy_reports():
        found = [*_check_failed_logins(name, traffic, evidence.causes)]
        for pool in traffic.pools:
            is_background = pool.user in evidence.expected.background_roles
            found += _check_statement_errors(name, pool, evidence.causes, is_background=is_background)
            found += () if is_background else _check_client_waits(name, pool, evidence.causes)
        if not found and traffic.probed.failing_s >= FAILS_S:
            text = f"the proxy on {name} can't reach the primary: {sanitize_remote_text(traffic.probed.why)}"
            found.append(lacks.ProxySilent.build_finding(text, name))
        yield from found[:_MOST]


def do_waits_hurt(pool: PoolTraffic, causes: HarmCauses) -> bool:
    """Whether the waits have a finding.  Clients with a short timeout fail before they have waited for long."""
    timeouts = (errors for errors in pool.failures if errors.sqlstate in (*_TIMEOUTS, NO_ROOM))
    if any(classify_client_errors.is_hurting_clients(errors, pool) for errors in timeouts):
        return True
    return _describe_waits(pool, causes) is not None


def _check_failed_logins(name: str, traffic: ProxyTraffic, causes: HarmCauses) -> Iterator[Finding]:
    for one in traffic.refused:
        if classify_client_errors.is_server_fault(one) or classify_client_errors.is_app_locked_out(one, traffic):
            yield _build_error_finding(name, one, f"{format_count(one.total, 'login')} on {name} failed", causes)


def _check_statement_errors(
    name: str, pool: PoolTraffic, causes: HarmCauses, *, is_background: bool
) -> Iterator[Finding]:
    for one in pool.failures:
        if classify_client_errors.is_server_fault(one):
            what = f"{format_count(one.total, 'statement')} {_describe_pool(name, pool)} failed"
        elif not is_background and classify_client_errors.is_hurting_clients(one, pool):
            # The successes before the first error would make a total outage look partial.
            first = next((index for index, some in enumerate(one.timeline) if some), 0)
            tried = one.count + sum(pool.successes[first:])
            what = f"{one.count} of the last {tried} transactions {_describe_pool(name, pool)} failed"
        else:
            continue
        yield _build_error_finding(name, one, what, causes)


def _build_error_finding(name: str, one: RecentErrors, what: str, causes: HarmCauses) -> Finding:
    cause = causes.likeliest_cause("" if one.sqlstate in _TIMEOUTS else one.sqlstate)
    if one.sqlstate == GAVE_UP:
        text = f"{what}: the clients gave up waiting"
    else:
        text = f"{what}: {sanitize_remote_text(one.message)} (SQLSTATE {sanitize_remote_text(one.sqlstate)})"
    is_wait = one.sqlstate in (GAVE_UP, NO_ROOM)
    kind = lacks.ClientsTurnedAway if is_wait else lacks.StatementsFail
    return add_cause_to_finding(kind.build_finding(text, name), cause)


def _check_client_waits(name: str, pool: PoolTraffic, causes: HarmCauses) -> Iterator[Finding]:
    what = _describe_waits(pool, causes)
    if what is None:
        return
    queue, cause = pool.queue, None
    text = f"{_describe_pool(name, pool)}, {what}"
    if queue.paused:
        text += ": somebody has paused the proxy, and RESUME in its console ends that"
    elif queue.why:
        text, cause = f"{text}: {sanitize_remote_text(queue.why)}", causes.likeliest_cause(NO_ROOM)
    else:
        cause = causes.likeliest_cause("") or causes.likeliest_cause(NO_ROOM)
    yield add_cause_to_finding(lacks.ClientsTurnedAway.build_finding(text, name), cause)


def add_cause_to_finding(finding: Finding, cause: HarmCause | None) -> Finding:
    """Add what the leader's steward has seen in PostgreSQL, and its remedy."""
    if cause is None:
        return finding
    what, remedy = (f"{finding.what}: {sanitize_remote_text(cause.what)}", sanitize_remote_text(cause.remedy))
    heavy_statement = sanitize_remote_text(cause.heavy_statement)
    return replace(finding, what=what, remedy=remedy or finding.remedy, heavy_statement=heavy_statement)


def _describe_waits(pool: PoolTraffic, causes: HarmCauses) -> str | None:
    """Describe the waits that hurt, if there are any.

    A few long statements may be reports.  They count if they wait for locks, or if the other
    traffic has collapsed with them.
    """
    queue = pool.queue
    if queue.oldest_wait_s >= STALLED_S:
        clients = format_count(max(queue.waiting, 1), "client has", "clients have")
        return f"{clients} waited up to {humanize_duration(queue.oldest_wait_s)} for a connection"
    is_dead = pool.usual >= _STEADY and classify_client_errors.has_no_recent_success(pool)
    locked = min(queue.stalled, causes.lock_waiters)
    hangs = (queue.stalled >= 2 and is_dead) or (locked >= 2 and pool.usual >= _STEADY)
    if queue.stalled >= _CROWD or locked >= _FEW or hangs:
        clients = format_count(queue.stalled, "client has", "clients have")
        return f"{clients} waited up to {humanize_duration(queue.oldest_statement_s)} for an answer"
    if classify_client_errors.is_failure_sustained(pool.slow_waits, pool.successes, 0.5):
        return f"{format_count(sum(pool.slow_waits), 'client')} waited for seconds to get a connection"
    collapsed = pool.usual >= max(_STEADY, 2 * pool.succeeded)
    if collapsed and classify_client_errors.is_failure_sustained(pool.slow, pool.successes, 0.5):
        return f"most transactions take over {SLOW_S:g} s, and traffic has collapsed"
    # One slow page is enough to occupy all workers, though most transactions stay fast.
    slow = sum(pool.slow[-6:])
    if pool.usual >= _STEADY and slow >= _MANY_SLOW and classify_client_errors.is_failure_sustained(pool.slow, (), 0):
        return f"{slow} transactions took over {SLOW_S:g} s each, and traffic has collapsed"
    return None if pool.slowdown is None else _describe_slowdown(pool.slowdown)


def _describe_slowdown(slowdown: PoolSlowdown) -> str:
    usual = f"{1000 * slowdown.usual_s:g} ms" if slowdown.usual_s < 1 else f"{slowdown.usual_s:g} s"
    return f"{slowdown.count} transactions took over {slowdown.limit_s:g} s each, where up to {usual} is usual"


def _describe_pool(name: str, pool: PoolTraffic) -> str:
    """Name the proxy and the database."""
    return f"in database {sanitize_remote_text(pool.database)} on {name}"


def sanitize_remote_text(text: str) -> str:
    """Make a text from another machine safe to print."""
    return escape_unprintable(text[:_LONGEST])
