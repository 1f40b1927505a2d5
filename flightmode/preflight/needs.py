"""Green means that customers are served, and that the next failover has all that it needs.

Pure.  `facts_of` in `api/state/findings.py` makes the `Facts` from what a node sees.
"""

from collections.abc import Callable, Iterator
from typing import Final

from flightmode.model.customers import Verdict
from flightmode.parts.app.rules import worker_findings as workers
from flightmode.parts.cache.rules import findings as cache
from flightmode.parts.entry.rules import certificate_findings as entry_certificates
from flightmode.parts.entry.rules import dns_findings as entry_dns
from flightmode.parts.entry.rules import findings as entries
from flightmode.parts.entry.rules import floating_findings as entry_floating
from flightmode.parts.entry.rules.bypass_findings import as_customers_feel
from flightmode.parts.entry.rules.shortfalls import EXPIRIES
from flightmode.parts.history.rules import findings as record
from flightmode.preflight import (
    cluster,
    collations,
    customers,
    distance,
    nodes,
    origins,
    proofs,
    standby,
)
from flightmode.preflight.customers import verdict
from flightmode.preflight.facts import Facts
from flightmode.preflight.finding import Finding, Level
from flightmode.preflight.major_upgrade import is_planned_wait, sentence

Need = Callable[[Facts], Iterator[Finding]]
"""One check.  It yields a finding for each thing that is missing."""

NEEDS: Final[tuple[Need, ...]] = (
    cluster.somebody_serves,
    customers.the_primary_takes_writes,
    entries.nothing_is_left_on,
    entry_certificates.the_site_has_a_certificate,
    entry_floating.the_address_serves,
    entries.every_entry_serves,
    customers.every_proxy_reports,
    customers.clients_are_served,
    entries.orders_are_followed,
    entries.requests_succeed,
    customers.every_site_answers,
    workers.check_workers,
    cluster.etcd_has_votes_to_spare,
    cluster.a_standby_holds_every_commit,
    cluster.failover_is_allowed,
    standby.every_standby_follows,
    standby.little_is_left_to_replay,
    standby.libraries_are_there,
    collations.indexes_find_all_rows,
    standby.settings_are_the_same,
    standby.there_is_room_for_the_clients,
    standby.proxies_reach_the_standby,
    nodes.every_node_speaks,
    nodes.nobody_complains,
    nodes.every_fence_answers,
    nodes.every_disk_has_room,
    nodes.certificates_last,
    nodes.clocks_agree,
    distance.timings_fit_the_distance,
    nodes.nothing_waits_for_a_restart,
    origins.commits_can_be_marked,
    proofs.check_proofs,
    nodes.everything_was_seen,
    entries.there_is_a_second_entry,
    entry_dns.two_nodes_probe,
    entry_dns.dns_follows_health,
    entry_floating.the_address_can_move,
    entry_certificates.peer_certificates_last,
    cache.the_cache_can_fail_over,
    record.every_node_records,
    workers.check_local_files,
)


def lacking(facts: Facts) -> tuple[Finding, ...]:
    """Return all findings, first those that hurt customers now, then the other alarms.

    Empty means that customers are served, and that the next single failure costs nothing.
    """
    found = as_customers_feel(
        facts.evidence.entry, (each for need in NEEDS for each in need(facts))
    )
    return tuple(sorted(found, key=lambda each: (not each.hurts, each.level is not Level.ALARM)))


def headline(facts: Facts, findings: tuple[Finding, ...]) -> str:
    """Describe in one sentence the effect on customers, now and at the next failure."""
    found = verdict(facts, findings)
    upgrade = None if facts.state is None else facts.state.upgrade
    if upgrade is not None and facts.writes is None and is_planned_wait(upgrade, facts.wall_s):
        return sentence(upgrade)
    if found is Verdict.STOPPED:
        return "your customers can't save anything"
    if found is Verdict.HURT:
        return "your customers get errors or have to wait"
    if facts.knows_nothing:
        return f"{facts.node} can't tell whether your customers are served: etcd does not answer"
    if facts.state is None:
        return "there is no database yet"
    if cluster.perhaps_serving(facts):
        lost = facts.writes
        return f"{facts.node} can't tell whether your customers are served: {lost} is silent"
    serves = f"{facts.writes} is primary"
    if found is Verdict.MAINTENANCE:
        return f"{serves}, but maintenance is on: your customers get the maintenance page"
    if found is Verdict.UNKNOWN:
        return f"{serves}, but it is unknown whether all your customers are served"
    if not findings:
        return f"{serves}, and the next single failure costs nothing"
    alarms = {each.code for each in findings if each.level is Level.ALARM}
    if alarms & workers.WORK_STOPS and alarms <= workers.WORK_STOPS | EXPIRIES:
        return f"{serves} and your customers are served, but a worker does not do its work"
    if alarms and alarms <= EXPIRIES:
        return f"{serves} and your customers are served, but a certificate expires soon"
    if alarms:
        return f"{serves} and your customers are served, but the next failure would stop them"
    return f"{serves} and your customers are served; something needs your attention"
