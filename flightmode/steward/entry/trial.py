"""The duty `dns-trial`: on request, each node proves that it can change the DNS records.

It writes a TXT record of its own, waits until each authoritative server has it, and removes it.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from flightmode.dns.port import NameServer, NameServers, Provider
from flightmode.errors import DnsError
from flightmode.model.entry import Trial, strip_wildcard
from flightmode.steward.duty import Duty, DutyContext, Where
from flightmode.steward.entry.shared_state import SharedState
from flightmode.steward.loop import TICK_S, Clocks

NAME: Final = "dns-trial"
WITHIN_S: Final = 120.0
_PAUSE_S: Final = 1.0
_TRIES: Final = 3
"""All nodes write at once, and a provider may take only one change of a zone at a time."""


def trial_name(node: str, domain: str) -> str:
    """Return the name of a node's test record."""
    label = f"_flightmode-{node}".replace(".", "_")[:63]
    return f"{label}.{strip_wildcard(domain)}"


@dataclass(slots=True)
class _Findings:
    problems: list[str] = field(default_factory=list)
    waits: list[tuple[str, float | None]] = field(default_factory=list)
    ttls_s: list[int] = field(default_factory=list)

    def servers(self) -> tuple[tuple[str, float | None], ...]:
        """Return each server's longest wait.  It may serve several zones."""
        waits = sorted(self.waits, key=lambda each: (each[0], each[1] is None, each[1]))
        return tuple(dict(waits).items())


@dataclass(slots=True)
class DnsTrial:
    """Runs one trial for each new ID in the wishes."""

    me: str
    zones: Mapping[str, str]
    """The zone of each of the site's domains."""
    ttl_s: int
    provider: Provider
    name_servers: Callable[[], NameServers]
    """Called for each trial, so that an idle steward does not load dnspython."""
    shared: SharedState
    clocks: Clocks
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
    _last: Trial | None = None

    def duty(self) -> Duty:
        return Duty(NAME, Where.EVERYWHERE, TICK_S - 1, self.work)

    async def work(self, _: DutyContext) -> None:
        """Run the trial that is asked for, unless this node has published its result."""
        state = (await self.shared.read(TICK_S)).state
        id = state.wishes.value.trial
        if not id or any((each.node, each.id) == (self.me, id) for each in state.trials):
            return
        # If only the write to etcd has failed, the trial is not repeated.
        if self._last is None or self._last.id != id:
            proxied = {each.name for each in state.dns.value.records if each.is_proxied}
            self._last = await self._run(id, proxied)
        await self.shared.records.publish(self._last)

    async def _run(self, id: str, proxied: set[str]) -> Trial:
        found, zones = _Findings(), dict.fromkeys(self.zones.values())
        await asyncio.gather(*(self._try_zone(each, proxied, found) for each in zones))
        problem, ttl_s = next(iter(found.problems), ""), max(found.ttls_s, default=None)
        return Trial(self.me, id, self.clocks.wall_s(), problem, found.servers(), ttl_s)

    async def _try_zone(self, zone: str, proxied: set[str], found: _Findings) -> None:
        domains = [domain for domain, its in self.zones.items() if its == zone]
        name, value = trial_name(self.me, domains[0]), secrets.token_hex(8)
        # The TTL of a proxied name is that of Cloudflare's own addresses, which don't fail over.
        domains = [each for each in domains if each not in proxied]
        try:
            asked = self.name_servers()
            servers = await asked.of(zone)
            began_s = self.clocks.now_s()
            await self._repeated(partial(self._write, name, value))
            watch = partial(self._watch, asked, name, value, domains, began_s, found)
            await asyncio.gather(*map(watch, servers))
        except DnsError as failure:
            found.problems.append(failure.message)
        try:
            await self._repeated(partial(self._clear, name))
        except DnsError as failure:
            found.problems.append(f"the test record {name} was not removed: {failure.message}")

    async def _write(self, name: str, value: str) -> None:
        await self.provider.add(await self.provider.read(name, "TXT"), value, self.ttl_s)

    async def _clear(self, name: str) -> None:
        """Remove all values, with those of an interrupted trial, and check that they are gone."""
        records = await self.provider.read(name, "TXT")
        for value in records.values:
            await self.provider.remove(records, value)
            records = await self.provider.read(name, "TXT")
        if records.values:
            raise DnsError("the provider still lists it")

    async def _repeated(self, call: Callable[[], Awaitable[None]]) -> None:
        for tries in range(1, _TRIES + 1):
            try:
                return await call()
            except DnsError as failure:
                if not failure.retry or tries == _TRIES:
                    raise
            await self.sleep(tries * _PAUSE_S)

    async def _watch(
        self,
        asked: NameServers,
        name: str,
        value: str,
        domains: Sequence[str],
        began_s: float,
        found: _Findings,
        server: NameServer,
    ) -> None:
        """Wait until one server has the record, and note its TTLs."""
        while True:
            try:
                served = await asked.read(server, name, "TXT")
                took_s = self.clocks.now_s() - began_s
                if value in served.values:
                    kinds = ((each, kind) for each in domains for kind in ("A", "AAAA"))
                    sets = [served, *[await asked.read(server, *each) for each in kinds]]
                    found.ttls_s += [each.ttl_s for each in sets if each.ttl_s is not None]
                    found.waits.append((server.name, round(took_s, 2)))
                    return
                why = f"{server.name} lacks the test record {name} after {WITHIN_S:g} s"
            except DnsError as failure:
                why = failure.message
            if self.clocks.now_s() - began_s >= WITHIN_S:
                found.waits.append((server.name, None))
                found.problems.append(why)
                return
            await self.sleep(_PAUSE_S)
