"""The duty `dns-trial`: on request, each database node proves that it can change DNS.

It writes a TXT record of its own, waits until each authoritative server has it, and removes it.
One node also adds two addresses at a test name, and removes one, as a failover does.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from flightmode.errors import DnsError
from flightmode.model.web.entry import DnsDutyState, DnsProviderTrial, DnsRecordSet, strip_wildcard
from flightmode.parts.entry.dns.port import DnsProvider, NameServer, NameServers
from flightmode.parts.entry.dns.rules.failover_trial import choose_trial_domains
from flightmode.parts.entry.state.snapshot import EntryStateCache
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.loop import TICK_S, StewardClocks

NAME: Final = "dns-trial"
WITHIN_S: Final = 180.0
"""From the provider's confirmation.  ACME clients allow some providers two minutes to publish a record."""
_PAUSE_S: Final = 1.0
_TRIES: Final = 3
"""All nodes write at once, and a provider may take only one change of a zone at a time."""
_ADDRESS_LABEL: Final = "flightmode-test-address"
"""Some servers refuse an A record whose name has an underscore."""
# These addresses are reserved for documentation, so no machine has them.
_STAYS: Final = "192.0.2.1"
_LEAVES: Final = "192.0.2.2"


def trial_record_name(node: str, domain: str) -> str:
    """Return the name of a node's test record."""
    label = f"_flightmode-{node}".replace(".", "_")[:63]
    return f"{label}.{strip_wildcard(domain)}"


def _describe_mismatch(test: DnsRecordSet, served: DnsRecordSet) -> str:
    """Say what a server does wrong, or "".  Only the values count: a wildcard answers any name."""
    if test.values[0] not in served.values:
        return f"lacks the test record {test.name}"
    return f"still has the removed address of {test.name}" if _LEAVES in served.values else ""


@dataclass(slots=True)
class _TrialResults:
    problems: list[str] = field(default_factory=list)
    waits: list[tuple[str, float | None]] = field(default_factory=list)
    ttls_s: list[int] = field(default_factory=list)

    def longest_wait_by_server(self) -> tuple[tuple[str, float | None], ...]:
        """Return each server's longest wait.  It may serve several zones."""
        waits = sorted(self.waits, key=lambda wait: (wait[0], wait[1] is None, wait[1]))
        return tuple(dict(waits).items())


@dataclass(slots=True)
class DnsTrial:
    """Runs one trial for each new ID in the wishes."""

    me: str
    zones: Mapping[str, str]
    """The zone of each of the site's domains."""
    ttl_s: int
    provider: DnsProvider
    name_servers: Callable[[], NameServers]
    """Called for each trial, so that an idle steward does not load dnspython."""
    shared: EntryStateCache
    clocks: StewardClocks
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
    tries_addresses: bool = False
    """True on one node.  That is enough, and spares the provider's limit on requests."""
    _last: DnsProviderTrial | None = None

    def duty(self) -> Duty:
        return Duty(NAME, DutyPlacement.EVERYWHERE, TICK_S - 1, self.work)

    async def work(self, _: DutyContext) -> None:
        """Run the trial that is asked for, unless this node has published its result."""
        state = (await self.shared.read(TICK_S)).state
        request_id = state.wishes.value.trial
        if not request_id or any((trial.node, trial.id) == (self.me, request_id) for trial in state.trials):
            return
        # If only the write to etcd has failed, the trial is not repeated.
        if self._last is None or self._last.id != request_id:
            self._last = await self._run_trial(request_id, state.dns.value)
        await self.shared.records.write_node_record(self._last)

    async def _run_trial(self, request_id: str, ledger: DnsDutyState) -> DnsProviderTrial:
        results = _TrialResults()
        zones = dict.fromkeys(self.zones.values())
        await asyncio.gather(*(self._test_zone(zone, ledger, results) for zone in zones))
        problem = next(iter(results.problems), "")
        ttl_s = max(results.ttls_s, default=None)
        trial = DnsProviderTrial(
            self.me, request_id, self.clocks.wall_s(), problem, results.longest_wait_by_server(), ttl_s
        )
        if not self.tries_addresses:
            return trial
        return replace(trial, has_tried_addresses=True, names=choose_trial_domains(self.zones))

    async def _test_zone(self, zone: str, ledger: DnsDutyState, results: _TrialResults) -> None:
        domains = [domain for domain, its_zone in self.zones.items() if its_zone == zone]
        tests = [DnsRecordSet(trial_record_name(self.me, domains[0]), "TXT", (secrets.token_hex(8),))]
        if self.tries_addresses:
            name = f"{_ADDRESS_LABEL}.{strip_wildcard(domains[0])}"
            tests.append(DnsRecordSet(name, "A", (_STAYS,)))
        # The TTL of a proxied name is that of Cloudflare's own addresses, which don't fail over.
        proxied = {records.name for records in ledger.records if records.is_proxied}
        try:
            name_servers = self.name_servers()
            servers = await name_servers.find_for_zone(zone)
            await self._refuse_wildcard_only(name_servers, servers[0], domains[0], ledger)
            for test in tests[1:]:
                await self._call_with_retries(partial(self._test_failover, test.name))
            await self._call_with_retries(partial(self._add_txt_record, tests[0].name, *tests[0].values))
            began_s = self.clocks.now_s()
            direct = [domain for domain in domains if domain not in proxied]
            watch = partial(self._wait_for_propagation, name_servers, tests, direct, began_s, results)
            await asyncio.gather(*map(watch, servers))
        except DnsError as failure:
            results.problems.append(failure.message)
        for test in tests:
            try:
                await self._call_with_retries(partial(self._remove_test_records, test.name, test.kind))
            except DnsError as failure:
                text = f"the test record {test.name} was not removed: {failure.message}"
                results.problems.append(text)

    async def _refuse_wildcard_only(
        self, name_servers: NameServers, server: NameServer, domain: str, ledger: DnsDutyState
    ) -> None:
        """Refuse a domain that only a wildcard answers for.  A record below it would end that."""
        if any(records.name == domain and records.values for records in ledger.records):
            return
        kinds = ("A", "AAAA")
        served = [kind for kind in kinds if (await name_servers.query_records(server, domain, kind)).values]
        if served and not (await self.provider.read_records(domain, served[0])).values:
            raise DnsError(f"{domain} has no records of its own yet: a wildcard answers for it")

    async def _test_failover(self, name: str) -> None:
        """Add two addresses, and remove one.  The name servers must then have only the other."""
        for address in (_STAYS, _LEAVES):
            await self.provider.add_record(await self.provider.read_records(name, "A"), address, self.ttl_s)
        records = await self.provider.read_records(name, "A")
        if not {_STAYS, _LEAVES} <= {*records.values}:
            raise DnsError(f"the provider does not list both test addresses of {name}")
        await self.provider.remove_record(records, _LEAVES)

    async def _add_txt_record(self, name: str, value: str) -> None:
        await self.provider.add_record(await self.provider.read_records(name, "TXT"), value, self.ttl_s)

    async def _remove_test_records(self, name: str, kind: str) -> None:
        """Remove the test values, also an interrupted trial's, and check that they are gone."""

        def list_ours(records: DnsRecordSet) -> list[str]:
            return [value for value in records.values if kind == "TXT" or value in (_STAYS, _LEAVES)]

        records = await self.provider.read_records(name, kind)
        for value in list_ours(records):
            await self.provider.remove_record(records, value)
            records = await self.provider.read_records(name, kind)
        if list_ours(records):
            raise DnsError("the provider still lists it")

    async def _call_with_retries(self, call: Callable[[], Awaitable[None]]) -> None:
        for tries in range(1, _TRIES + 1):
            try:
                return await call()
            except DnsError as failure:
                if not failure.retry or tries == _TRIES:
                    raise
            await self.sleep(tries * _PAUSE_S)

    async def _wait_for_propagation(
        self,
        name_servers: NameServers,
        tests: Sequence[DnsRecordSet],
        domains: Sequence[str],
        began_s: float,
        results: _TrialResults,
        server: NameServer,
    ) -> None:
        """Wait until one server has the records, and note its TTLs."""
        while True:
            try:
                served = [await name_servers.query_records(server, test.name, test.kind) for test in tests]
                took_s = self.clocks.now_s() - began_s
                faults = list(filter(None, map(_describe_mismatch, tests, served, strict=True)))
                if not faults:
                    kinds = ((domain, kind) for domain in domains for kind in ("A", "AAAA"))
                    sets = [*served, *[await name_servers.query_records(server, *question) for question in kinds]]
                    results.ttls_s += [records.ttl_s for records in sets if records.ttl_s is not None]
                    results.waits.append((server.name, round(took_s, 2)))
                    return
                why = f"{server.name} {faults[0]} after {WITHIN_S:g} s"
            except DnsError as failure:
                why = failure.message
            if self.clocks.now_s() - began_s >= WITHIN_S:
                results.waits.append((server.name, None))
                results.problems.append(why)
                return
            await self.sleep(_PAUSE_S)
