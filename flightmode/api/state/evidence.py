"""Remembers what proxies and stewards have told this node about the customers.

It stays in memory and never reaches etcd.  An application machine may be compromised, and the
verdict is needed most while etcd is down.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from flightmode.api.state.roster import roster_of
from flightmode.model import planned_stop
from flightmode.model.cache import CacheReport
from flightmode.model.customers import Causes, Sites
from flightmode.model.origins import OriginsReport
from flightmode.model.planned_stop import Confirmation, Roster
from flightmode.model.proofs import NodeProofs
from flightmode.model.record_news import NO_SAMPLES, STALE_S
from flightmode.model.traffic import Traffic
from flightmode.parts.entry.api.reports import Entries
from flightmode.parts.entry.rules.facts import SiteFacts
from flightmode.preflight.evidence import SILENT_S, Evidence, Expected, Heard

_SITES_S: Final = 45.0
_CAUSES_S: Final = 15.0
_FORGET_S: Final = 86400.0
"""A silent proxy that flightmode.toml does not list is forgotten after this time."""
DEPLOY_S: Final = 3600.0
"""After this time, a deploy that has not told its end counts as killed."""
_ROSTER_S: Final = planned_stop.SILENT_S
_MOST_PROCESSES: Final = 4
"""For each machine.  A faulty one must not fill this node's memory."""
_MOST_MACHINES: Final = 200


class Inbox:
    """The latest word of each proxy and each steward."""

    def __init__(
        self,
        now_s: Callable[[], float],
        expected: Expected | None = None,
        entries: Entries | None = None,
    ) -> None:
        """`entries` is None in a cluster without a web entry."""
        self.entries = entries
        self.cache: CacheReport | None = None
        self.origins: OriginsReport | None = None
        self.proofs: tuple[NodeProofs, ...] | None = None
        self._now_s, self._expected, self._began_s = now_s, expected or Expected(), now_s()
        self._proxies: dict[str, dict[str | None, tuple[float, Traffic | None]]] = {}
        self._sites: dict[str, tuple[float, Sites]] = {}
        self._causes: tuple[float, Causes] = (self._began_s, Causes())
        self._confirmed: dict[tuple[str, str], tuple[float, Confirmation]] = {}
        self._recorder: tuple[str, float, tuple[tuple[str, str], ...]] | None = None
        self._deploy: tuple[str, float] | None = None
        self.roster_changed = asyncio.Event()
        """Set when a proxy has appeared, is leaving or has confirmed a stop."""

    def hear(self, heard: Heard) -> None:
        """Keep a proxy's sign of life, unless a newer one of that process is known."""
        if heard.proxy not in self._proxies and len(self._proxies) >= _MOST_MACHINES:
            return
        processes, at_s = self._proxies.get(heard.proxy, {}), self._now_s() - heard.ago_s
        process = None if heard.traffic is None else heard.traffic.process
        if process not in processes or processes[process][0] <= at_s:
            is_new = process not in processes or at_s - processes[process][0] >= _ROSTER_S
            if is_new or (heard.traffic is not None and heard.traffic.leaving):
                self.roster_changed.set()
            known = (processes | {process: (at_s, heard.traffic)}).items()
            newest = sorted(known, key=lambda each: each[1][0])[-_MOST_PROCESSES:]
            self._proxies[heard.proxy] = dict(newest)

    def hear_confirmation(self, proxy: str, said: Confirmation) -> None:
        """Keep the confirmation of a process that reports here.  Nobody waits for any other."""
        if said.process in self._proxies.get(proxy, {}):
            self._confirmed[proxy, said.process] = self._now_s(), said
            self.roster_changed.set()

    def roster(self) -> Roster:
        """Return the live proxies, with their recent confirmations."""
        since_s = self._now_s() - _ROSTER_S
        self._confirmed = {key: it for key, it in self._confirmed.items() if it[0] > since_s}
        return roster_of(self.evidence(), {key: it[1] for key, it in self._confirmed.items()})

    def hear_sites(self, node: str, sites: Sites) -> None:
        self._sites[node] = self._now_s(), sites

    def hear_causes(self, causes: Causes) -> None:
        self._causes = self._now_s(), causes

    def hear_recorder(self, node: str, unrecorded: tuple[tuple[str, str], ...]) -> None:
        """Keep what this node's own recorder knows of the nodes that do not record."""
        self._recorder = node, self._now_s(), unrecorded

    def hear_deploy(self, name: str, *, has_ended: bool) -> None:
        """Keep the latest deploy or rollback until it ends.  Only one runs at a time."""
        if not has_ended:
            self._deploy = name, self._now_s()
        elif self._deploy is not None and self._deploy[0] == name:
            self._deploy = None

    def is_deploying(self) -> bool:
        return self._deploy is not None and self._now_s() - self._deploy[1] < DEPLOY_S

    def unrecorded(self) -> tuple[tuple[str, str], ...]:
        """Return those nodes, each with the reason.  A recorder that has fallen silent is one."""
        if self._recorder is None:
            return ()
        node, at_s, unrecorded = self._recorder
        return unrecorded if self._now_s() - at_s < STALE_S else ((node, NO_SAMPLES),)

    def evidence(self) -> Evidence:
        """Return everything that still counts."""
        now_s, (causes_s, causes) = self._now_s(), self._causes
        sites = sorted(self._sites.items())
        return Evidence(
            self._expected,
            now_s - self._began_s,
            tuple(self._heard(now_s)),
            tuple((node, looks) for node, (at_s, looks) in sites if now_s - at_s < _SITES_S),
            causes if now_s - causes_s < _CAUSES_S else Causes(),
            None if self.entries is None else SiteFacts(self.entries.overview()),
            self.cache,
            self.origins,
            self.unrecorded(),
            proofs=self.proofs,
        )

    def misses_a_proxy(self) -> bool:
        """Whether a proxy's report is late here, so that another node may know more."""
        evidence = self.evidence()
        reports = [each for each in evidence.proxies if each.traffic is not None]
        wanted = {name for name, _ in self._expected.apps} | {*self._expected.app_machines}
        wanted |= {each.proxy for each in reports if each.traffic and not each.traffic.leaving}
        return bool(wanted - {each.proxy for each in reports if each.ago_s < SILENT_S / 2})

    def _heard(self, now_s: float) -> Iterable[Heard]:
        listed = dict(self._expected.apps)
        for name, processes in sorted(self._proxies.items()):
            for at_s, traffic in processes.values():
                if name in listed or now_s - at_s < _FORGET_S:
                    yield Heard(name, round(now_s - at_s, 3), traffic)
