"""What an entry's HAProxy is configured from, and what its workers show."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from flightmode.model.web.entry import EntryRequests
from flightmode.model.web.entry_controller_settings import EntrySettings

ROUTER_SOCKET: Final = "router.sock"
"""The socket in the run directory on which the current worker listens."""


@dataclass(frozen=True, slots=True)
class HaproxySetup:
    """What `provision` has shipped.

    The files are copies in the state directory, named after their content.  So a configuration
    stays valid whatever is shipped later.
    """

    settings: EntrySettings
    page: str
    page_bytes: int
    peer_certificate: str
    peer_authority: str
    has_ipv6: bool = False


@dataclass(frozen=True, slots=True)
class HaproxyPlan:
    """All that HAProxy's configuration is rendered from.  It is stored, to survive a reboot."""

    setup: HaproxySetup
    certificate: str
    """The name of the file with the site's certificate, or with the placeholder."""
    wishes: EntryRequests = field(default_factory=EntryRequests)
    wishes_revision: int = -1
    """-1: no orders have come yet."""
    thumbprint: str = ""
    closed_names: tuple[str, ...] = ()
    """The former names of the staging site.  Their requests must not reach production."""

    @property
    def referenced_files(self) -> tuple[str, ...]:
        """The names of all files that the configuration refers to."""
        setup = self.setup
        return setup.page, setup.peer_certificate, setup.peer_authority, self.certificate


@dataclass(frozen=True, slots=True)
class HaproxyStatsRow:
    """One server or backend in HAProxy's statistics."""

    status: str = ""
    weight: int = 0
    under_way: int = 0
    answered: int = 0
    """The responses since the worker's start."""
    failed: int = 0
    """Those with a status from 500 up."""
    check: str = ""
    """The result of the last health check, like L4CON."""
    check_status: str = ""
    """Its HTTP status."""
    denied: int = 0
    """The responses that a rule has replaced.  Only a scheduler's refusals are."""


@dataclass(frozen=True, slots=True)
class HaproxyWorker:
    """One process of HAProxy."""

    pid: int
    rows: Mapping[str, HaproxyStatsRow]
    """By `BACKEND/SERVER`, or by `BACKEND` for its sums."""


@dataclass(frozen=True, slots=True)
class HaproxyWorkers:
    """The worker that takes new connections, and those from before a reload."""

    current: HaproxyWorker
    old: tuple[HaproxyWorker, ...] = ()
    silent: int = 0
    """How many old workers gave no answer."""
