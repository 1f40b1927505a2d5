"""What one node has heard from the proxies and the stewards about the customers."""

from dataclasses import dataclass, field
from typing import Final, Protocol

from flightmode.health.hooks import HealthHooks
from flightmode.model.app.cache import CacheReport
from flightmode.model.monitoring.external_service_probes import NodeProofs
from flightmode.model.postgres.replication_origins import OriginsReport
from flightmode.model.traffic.customer_verdict import HarmCauses, WebsiteChecks
from flightmode.model.traffic.proxy_traffic import ProxyTraffic
from flightmode.model.web.entry_overview import EntryOverview

SILENT_S: Final = 20.0
"""A proxy that has missed three reports is silent.  A restart takes less."""


@dataclass(frozen=True, slots=True)
class ExpectedReporters:
    """What flightmode.toml says should be measured."""

    apps: tuple[tuple[str, str], ...] = ()
    """The name and the address of each application machine."""
    sites: tuple[str, ...] = ()
    background_roles: tuple[str, ...] = ()
    """Roles that no customer waits for."""
    provisioned_wall_s: float | None = None
    """When this node last got a release or a flightmode.toml.  None: not by `provision`."""
    entry_sites: tuple[str, ...] = ()
    """Those of `sites` that the web entry serves."""
    uses_origins: bool = False
    """Whether `proxy.replay` is on for any client."""
    app_machines: tuple[str, ...] = ()
    """The machines on which Flightmode runs the application."""
    workers: tuple[str, ...] = ()
    run_once: tuple[str, ...] = ()
    provers: tuple[str, ...] = ()
    """The nodes that must prove that they reach some outside service."""
    hooks: tuple[HealthHooks, ...] = ()
    """Those of the parts that it uses."""
    shared_proxy: str = ""
    """Which proxies have the agent's rights, and what to change.  Empty if none has."""
    uses_server_library: bool = True


class EntryEvidence(Protocol):
    """What the core needs to know of the web entry."""

    @property
    def seen(self) -> EntryOverview: ...

    @property
    def in_maintenance(self) -> bool: ...

    @property
    def just_left_maintenance(self) -> bool: ...


@dataclass(frozen=True, slots=True)
class Heard:
    """The last sign of life of one proxy process."""

    proxy: str
    """The name on its machine's certificate."""
    ago_s: float
    traffic: ProxyTraffic | None = None
    """None if it only asked for the primary, as a release without reports does."""


@dataclass(frozen=True, slots=True)
class CustomerEvidence:
    """The input of the verdict, apart from the cluster's own state."""

    expected: ExpectedReporters = ExpectedReporters()
    listened_s: float = 0.0
    """How long this node has been listening."""
    proxies: tuple[Heard, ...] = ()
    sites: tuple[tuple[str, WebsiteChecks], ...] = ()
    """The fresh looks at the user's websites, by node."""
    causes: HarmCauses = field(default_factory=HarmCauses)
    entry: EntryEvidence | None = None
    """None in a cluster without a web entry."""
    cache: CacheReport | None = None
    origins: OriginsReport | None = None
    unrecorded: tuple[tuple[str, str], ...] = ()
    """The nodes that do not record what happens, each with the reason."""
    proofs: tuple[NodeProofs, ...] | None = None
    """None until they were read from etcd."""

    def fresh_proxy_reports(self) -> tuple[tuple[str, ProxyTraffic], ...]:
        """Return the fresh reports, each with its proxy's name."""
        fresh = (each for each in self.proxies if each.ago_s < SILENT_S)
        return tuple((each.proxy, each.traffic) for each in fresh if each.traffic is not None)


NO_EVIDENCE: Final = CustomerEvidence()
