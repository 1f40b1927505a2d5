"""The verdict on the customers, from the proxies, the websites and the primary's write probe."""

from collections.abc import Iterator, Sequence
from typing import Final

from flightmode.health import cluster_checks
from flightmode.health import finding_codes as lacks
from flightmode.health.client_findings import FAILS_S, add_cause_to_finding, check_proxy_reports, sanitize_remote_text
from flightmode.health.facts import SILENT_S, HealthFacts, Heard
from flightmode.health.finding import Finding
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.model.traffic.proxy_traffic import WRAPAROUND

_UNSEEN_S: Final = 30.0
"""How long a node listens before it calls a proxy silent that it has never heard."""
_ROLLOUT_S: Final = 1800.0
"""How long `provision` or `upgrade` may take from a node to the application's machine."""


def judge_customer_impact(facts: HealthFacts, findings: Sequence[Finding]) -> CustomerVerdict:
    """Return what customers get now."""
    codes = {each.code for each in findings}
    if facts.has_never_read_etcd or cluster_checks.may_leader_still_serve(facts):
        is_hurt = any(each.hurts and each.code != lacks.PrimaryLost.code for each in findings)
        return CustomerVerdict.HURT if is_hurt else CustomerVerdict.UNKNOWN
    if facts.state is None:
        return CustomerVerdict.UNKNOWN
    if has_no_primary(facts) or lacks.WritesFail.code in codes:
        return CustomerVerdict.STOPPED
    if not any(each.hurts for each in findings):
        if facts.evidence.entry is not None and facts.evidence.entry.in_maintenance:
            return CustomerVerdict.MAINTENANCE
        return CustomerVerdict.UNKNOWN if any(each.blinds for each in findings) else CustomerVerdict.SERVED
    pools = [pool for _, traffic in facts.evidence.fresh_proxy_reports() for pool in traffic.pools]
    # The successes of a quiet night are missing too, so "nobody" needs more than their absence.
    apps = {name for name, _ in facts.evidence.expected.apps}
    silent = {each.node for each in findings if each.hurts and each.code == lacks.ProxySilent.code}
    is_cut_off = bool(apps) and apps <= silent and not any(pool.succeeded for pool in pools)
    return CustomerVerdict.STOPPED if is_cut_off else CustomerVerdict.HURT


def has_no_primary(facts: HealthFacts) -> bool:
    """Whether the cluster has no primary.  Its own finding then explains every failed request."""
    if facts.has_never_read_etcd or cluster_checks.may_leader_still_serve(facts):
        return False
    return facts.writes is None or cluster_checks.silent_leader_name(facts) is not None


def check_write_probe(facts: HealthFacts) -> Iterator[Finding]:
    """Check that the write probe of the primary's agent passes."""
    for member in facts.reporting_databases():
        if member.name == facts.writes and member.writes_fail is not None:
            text = f"{member.name} refuses even a small write: {sanitize_remote_text(member.writes_fail)}"
            cause = facts.evidence.causes.likeliest_cause(WRAPAROUND)
            yield add_cause_to_finding(lacks.WritesFail.build_finding(text, member.name), cause)


def check_clients_served(facts: HealthFacts) -> Iterator[Finding]:
    """Check what the clients of each proxy got."""
    if not has_no_primary(facts):
        yield from check_proxy_reports(facts.evidence)


def check_proxies_report(facts: HealthFacts) -> Iterator[Finding]:
    """Check that each application machine's proxy is alive, and a node's if it had clients.

    Any other name is the operator's laptop, or a machine that was removed from flightmode.toml.
    """
    evidence = facts.evidence
    apps = dict(evidence.expected.apps)
    reporting = {name for name, _ in evidence.fresh_proxy_reports()}
    for name in sorted({*apps, *(each.name for each in facts.policy.nodes)} - reporting):
        signs = sorted((e for e in evidence.proxies if e.proxy == name), key=lambda e: e.ago_s)
        report = next((each for each in signs if each.traffic is not None), None)
        ago_s = signs[0].ago_s if signs else None
        if name in apps:
            yield _missing_report_finding(facts, name, report, ago_s)
        elif report is not None and _had_clients(report) and signs[0].ago_s >= SILENT_S:
            yield _silent_proxy_finding(name, report, signs[0].ago_s)


def _had_clients(last: Heard) -> bool:
    return last.traffic is not None and bool(last.traffic.pools) and not last.traffic.leaving


def is_rolling_out(facts: HealthFacts) -> bool:
    """Whether this node was provisioned so recently that other machines may still be waiting."""
    since_s = facts.evidence.expected.provisioned_wall_s
    return since_s is not None and 0 <= facts.wall_s - since_s < _ROLLOUT_S


def _missing_report_finding(facts: HealthFacts, name: str, report: Heard | None, ago_s: float | None) -> Finding:
    """Judge a listed proxy by its last report, and the age of its last sign of life of any kind."""
    expected = facts.evidence.expected
    # Until its turn comes, the proxy may not exist.
    is_awaited = report is None and is_rolling_out(facts)
    is_alive = ago_s is not None and ago_s < SILENT_S
    if ago_s is not None and not is_alive and not is_awaited:
        return _silent_proxy_finding(name, report, ago_s)
    host, ready = (dict(expected.apps)[name], (member.readiness for member in facts.reporting_databases()))
    if is_alive or any(each is not None and host in each.clients for each in ready):
        text = f"the proxy on {name} does not report its clients' errors and wait times"
        return lacks.CustomersUnseen.build_finding(text, name)
    if is_awaited:
        text = f"the proxy on {name} has not reported yet: it may not be installed"
        return lacks.CustomersUnseen.build_finding(text, name, "flightmode provision")
    if facts.evidence.listened_s < _UNSEEN_S:
        text = f"{facts.node} has just started, and has not heard from the proxy on {name} yet"
        return lacks.CustomersUnseen.build_finding(text, name, "flightmode status")
    text = f"the proxy on {name} has not reported: it or its machine is down, or cut off"
    return _advise_on_silent_proxy(text, name)


def _advise_on_silent_proxy(text: str, name: str) -> Finding:
    text += ". If the machine is off, start it in your provider's console"
    return lacks.ProxySilent.build_finding(text, name, "systemctl restart flightmode-proxy")


def _silent_proxy_finding(name: str, report: Heard | None, ago_s: float) -> Finding:
    if report is not None and report.traffic is not None and report.traffic.leaving:
        text = f"the proxy on {name} was stopped {humanize_duration(ago_s)} ago"
    else:
        text = (
            f"the proxy on {name} has been silent for {humanize_duration(ago_s)}: it or its machine is down, or cut off"
        )
    return _advise_on_silent_proxy(text, name)


def check_websites(facts: HealthFacts) -> Iterator[Finding]:
    """Check the user's own websites.  One node's failure is its own, if others get through."""
    for name in facts.evidence.expected.sites:
        entry = facts.evidence.entry if name in facts.evidence.expected.entry_sites else None
        if entry is not None and entry.in_maintenance:
            continue
        looks = [look for _, sites in facts.evidence.sites for look in sites.looks if look.name == name]
        failing = [each for each in looks if (each.failing_s or 0.0) >= FAILS_S]
        if not looks:
            text = f"no node has checked your website {name} in the last minute"
            yield lacks.CustomersUnseen.build_finding(text, remedy="flightmode logs --steward")
        elif len(failing) < min(2, len(looks)):
            continue
        elif entry is not None and entry.just_left_maintenance:
            text = f"your website {name} has not recovered from the maintenance yet"
            yield lacks.CustomersUnseen.build_finding(text, remedy="flightmode status")
        else:
            text = f"your website {name} is down: {sanitize_remote_text(failing[0].evidence)}"
            yield lacks.SiteDown.build_finding(text)
