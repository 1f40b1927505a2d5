"""Checks that DNS leads customers to the web entries, and would lead them away from a dead one."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.health import entry_finding_codes as lacks
from flightmode.health.client_findings import sanitize_remote_text
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding, Level, confirm
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.web.entry import DnsRecordSet, dns_record_type
from flightmode.parts.entry.dns.rules.next_change import is_pointed_elsewhere
from flightmode.parts.entry.state.rules.address_health import VOTES
from flightmode.parts.entry.state.rules.overview import LEDGER_FRESH_S, has_fresh_records, old_ttl_left_s
from flightmode.parts.entry.state.rules.site_facts import DEAD_S, SiteFacts, site_facts_of

LONGEST_TTL_S: Final = 300


def check_two_nodes_probe(facts: HealthFacts) -> Iterator[Finding]:
    """Check that two nodes would see an entry fail.  A node can't report its own machine's loss."""
    entry = site_facts_of(facts.evidence)
    if entry is None or not facts.store.reachable:
        # Without etcd there are no probes, and the finding about etcd says so.
        return
    if not has_fresh_records(entry.seen):
        text = f"{facts.node} can't read the web entry's records from etcd"
        finding = lacks.EntriesUnseen.build_finding(text, facts.node, "flightmode logs")
        yield replace(finding, level=Level.WARNING, blinds=True)
        return
    for health in entry.health_by_address.values():
        nodes = [node for node, _ in health.looks if node != health.machine or not entry.has_spare]
        if len(nodes) < VOTES:
            who = f"only {sanitize_remote_text(nodes[0])}" if nodes else "no other node"
            text = f"{who} probes the entry on {health.machine} from outside: it takes two nodes to find an entry dead"
            yield replace(lacks.EntriesUnseen.build_finding(text), blinds=not health.looks)
            return
    yield from _find_unprobed_addresses(entry)


def _find_unprobed_addresses(entry: SiteFacts) -> Iterator[Finding]:
    """Find an address that only passes because nodes judge it by its machine's other address."""
    for health in entry.health_by_address.values():
        looks = [look for node, look in health.looks if node != health.machine and look.address == health.address]
        if health.works and not any(look.is_healthy or look.for_s < DEAD_S for look in looks):
            why = sanitize_remote_text(looks[0].evidence) if looks else "they have no route to it"
            text = f"no other node gets through to {health.address} of {health.machine}: {why}"
            finding = lacks.EntriesUnseen.build_finding(text, health.machine)
            yield replace(finding, level=Level.WARNING, blinds=bool(looks))


def check_dns_follows_health(facts: HealthFacts) -> Iterator[Finding]:
    """Check that a steward can change the records, and what they hold."""
    entry = site_facts_of(facts.evidence)
    if entry is None:
        return
    site = entry.seen.site
    ledger = entry.seen.dns
    cost = "if an entry fails, its address stays in DNS"
    if site.ttl_s is None:
        if len(site.machines) > 1 and site.floating is None:
            yield lacks.DnsUnmanaged.build_finding(f"flightmode.toml names no DNS provider: {cost}")
    elif not has_fresh_records(entry.seen):
        return
    elif not ledger.wall_s:
        yield lacks.DnsStuck.build_finding(f"no steward has read your DNS records yet: {cost}")
    elif (ago_s := entry.seconds_since(ledger.wall_s)) > LEDGER_FRESH_S:
        yield lacks.DnsStuck.build_finding(f"no steward has kept your DNS for {humanize_duration(ago_s)}: {cost}")
    elif ledger.problem:
        took = humanize_duration(entry.seconds_since(ledger.problem_wall_s))
        text = f"your DNS provider has failed for {took} ({sanitize_remote_text(ledger.problem)}): {cost}"
        yield lacks.DnsStuck.build_finding(text)
    else:
        known = (records for records in ledger.records if records.name in site.domains)
        # Many domains usually have the same fault.
        yield from [finding for records in known for finding in _check_record_set(entry, records)][:3]
        if (left_s := old_ttl_left_s(entry.seen)) > LONGEST_TTL_S:
            left = humanize_duration(left_s)
            text = f"the TTL was long until lately: clients may keep the old records for {left}"
            yield lacks.RecordsWrong.build_finding(text)


def judge_ttl(what: str, ttl_s: int) -> Finding:
    text = f"{what} {ttl_s} s: customers may use a dead address for that long"
    if ttl_s <= LONGEST_TTL_S:
        return confirm(text)
    return lacks.RecordsWrong.build_finding(f"{text}. The limit is {LONGEST_TTL_S} s")


def _check_record_set(entry: SiteFacts, records: DnsRecordSet) -> Iterator[Finding]:
    overview = entry.seen
    name = records.name
    if is_pointed_elsewhere(overview.site, overview.dns, records):
        if records.values:
            text = (
                f"{name} points only to {sanitize_remote_text(', '.join(records.values))}, which is no entry. "
                "Flightmode changes nothing until you replace that with an entry's address"
            )
            yield replace(lacks.RecordsWrong.build_finding(text), blinds=True)
        return
    foreign = [address for address in records.values if address not in overview.site.machine_by_address]
    if foreign:
        text = (
            f"{name} also points to {sanitize_remote_text(', '.join(foreign))}, which is no entry: nothing "
            "checks what customers get there"
        )
        yield lacks.RecordsWrong.build_finding(text)
    finding = judge_ttl(f"the {records.kind} records of {name} have a TTL of", records.ttl_s or 0)
    if records.values and finding.is_concern:
        yield finding
    waiting = {ejection.address for ejection in overview.dns.ejections if ejection.is_out}
    # `preflight` must not fail by its own trial, which a node may still see under way.
    tried = {trial.address for trial in overview.dns.trials if trial.name == name and not trial.has_ended} - waiting
    for health in entry.health_by_address.values():
        is_wanted = health.works and health.machine not in overview.wishes.withdrawn_machines
        if records.values and health.address in tried:
            continue
        if is_wanted and dns_record_type(health.address) == records.kind and health.address not in records.values:
            text = f"the entry on {health.machine} works, but {name} does not point to it yet"
            text += ": it has failed, and must stay healthy first" if health.address in waiting else ""
            yield replace(lacks.RecordsWrong.build_finding(text), blinds=not records.values)
