"""Remembers what proxies and stewards have told this node about the customers.

It stays in memory and never reaches etcd.  An application machine may be compromised, and the
verdict is needed most while etcd is down.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from flightmode.api.state.planned_stop_proxy_roster import build_proxy_roster
from flightmode.health.facts import SILENT_S, CustomerEvidence, ExpectedReporters, Heard
from flightmode.model.app.cache import CacheReport
from flightmode.model.monitoring.external_service_probes import NodeProofs
from flightmode.model.monitoring.history_feed_messages import NO_SAMPLES, STALE_S
from flightmode.model.traffic import proxy_stop_confirmations
from flightmode.model.traffic.customer_verdict import HarmCauses, WebsiteChecks
from flightmode.model.traffic.proxy_stop_confirmations import ProxyRoster, StopConfirmation
from flightmode.model.traffic.proxy_traffic import ProxyTraffic

_SITES_S: Final = 45.0
_CAUSES_S: Final = 15.0
_FORGET_S: Final = 86400.0
"""A silent proxy that flightmode.toml does not list is forgotten after this time."""
DEPLOY_S: Final = 3600.0
"""After this time, a deploy that has not told its end counts as killed."""
_ROSTER_S: Final = proxy_stop_confirmations.SILENT_S
_MOST_PROCESSES: Final = 4
"""For each machine.  A faulty one must not fill this node's memory."""
_MOST_MACHINES: Final = 200


class ReportInbox:
    """The latest word of each proxy and each steward."""

    def __init__(self, now_s: Callable[[], float], expected: ExpectedReporters | None = None) -> None:
        self.part_reports: list[Callable[[CustomerEvidence], CustomerEvidence]] = []
        """Each adds the reports that a part keeps to the evidence."""
        self.cache: CacheReport | None = None
        self.proofs: tuple[NodeProofs, ...] | None = None
        self._now_s, self._expected, self._began_s = now_s, expected or ExpectedReporters(), now_s()
        self._proxies: dict[str, dict[str | None, tuple[float, ProxyTraffic | None]]] = {}
        self._sites: dict[str, tuple[float, WebsiteChecks]] = {}
        self._causes: tuple[float, HarmCauses] = (self._began_s, HarmCauses())
        self._confirmed: dict[tuple[str, str], tuple[float, StopConfirmation]] = {}
        self._recorder: tuple[str, float, tuple[tuple[str, str], ...]] | None = None
        self._deploy: tuple[str, float] | None = None
        self.roster_changed = asyncio.Event()
        """Set when a proxy has appeared, is leaving or has confirmed a stop."""

    def record_proxy_report(self, heard: Heard) -> None:
        """Keep a proxy's sign of life, unless a newer one of that process is known."""
        if heard.proxy not in self._proxies:
            # Containers get a new name at each deploy.  The old names must not use up the places.
            known_names = {each.proxy for each in self._list_proxy_reports(self._now_s())}
            self._proxies = {name: each for name, each in self._proxies.items() if name in known_names}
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

    def record_stop_confirmation(self, proxy: str, said: StopConfirmation) -> None:
        """Keep the confirmation of a process that reports here.  Nobody waits for any other."""
        if said.process in self._proxies.get(proxy, {}):
            self._confirmed[proxy, said.process] = self._now_s(), said
            self.roster_changed.set()

    def proxy_roster(self) -> ProxyRoster:
        """Return the live proxies, with their recent confirmations."""
        since_s = self._now_s() - _ROSTER_S
        self._confirmed = {key: it for key, it in self._confirmed.items() if it[0] > since_s}
        return build_proxy_roster(self.current_evidence(), {key: it[1] for key, it in self._confirmed.items()})

    def record_site_checks(self, node: str, sites: WebsiteChecks) -> None:
        self._sites[node] = self._now_s(), sites

    def record_stall_causes(self, causes: HarmCauses) -> None:
        self._causes = self._now_s(), causes

    def record_recorder_status(self, node: str, unrecorded: tuple[tuple[str, str], ...]) -> None:
        """Keep what this node's own recorder knows of the nodes that do not record."""
        self._recorder = node, self._now_s(), unrecorded

    def record_deploy(self, name: str, *, has_ended: bool) -> None:
        """Keep the latest deploy or rollback until it ends.  Only one runs at a time."""
        if not has_ended:
            self._deploy = name, self._now_s()
        elif self._deploy is not None and self._deploy[0] == name:
            self._deploy = None

    def is_deploying(self) -> bool:
        return self._deploy is not None and self._now_s() - self._deploy[1] < DEPLOY_S

    def nodes_not_recording(self) -> tuple[tuple[str, str], ...]:
        """Return those nodes, each with the reason.  A recorder that has fallen silent is one."""
        if self._recorder is None:
            return ()
        node, at_s, unrecorded = self._recorder
        return unrecorded if self._now_s() - at_s < STALE_S else ((node, NO_SAMPLES),)

    def current_evidence(self) -> CustomerEvidence:
        """Return everything that still counts."""
        now_s, (causes_s, causes) = self._now_s(), self._causes
        sites = sorted(self._sites.items())
        evidence = CustomerEvidence(
            self._expected,
            now_s - self._began_s,
            tuple(self._list_proxy_reports(now_s)),
            tuple((node, looks) for node, (at_s, looks) in sites if now_s - at_s < _SITES_S),
            causes if now_s - causes_s < _CAUSES_S else HarmCauses(),
            cache=self.cache,
            unrecorded=self.nodes_not_recording(),
            proofs=self.proofs,
        )
        for add_reports in self.part_reports:
            evidence = add_reports(evidence)
        return evidence

    def has_late_proxy_report(self) -> bool:
        """Whether a proxy's report is late here, so that another node may know more."""
        evidence = self.current_evidence()
        reports = [each for each in evidence.proxies if each.traffic is not None]
        wanted = {name for name, _ in self._expected.apps} | {*self._expected.app_machines}
        wanted |= {each.proxy for each in reports if each.traffic and not each.traffic.leaving}
        return bool(wanted - {each.proxy for each in reports if each.ago_s < SILENT_S / 2})

    def _list_proxy_reports(self, now_s: float) -> Iterable[Heard]:
        listed = dict(self._expected.apps)
        for name, processes in sorted(self._proxies.items()):
            for at_s, traffic in processes.values():
                if name in listed or now_s - at_s < _FORGET_S:
                    yield Heard(name, round(now_s - at_s, 3), traffic)
