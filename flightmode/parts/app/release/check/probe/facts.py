"""The request to the probe, and its answer.  No field of the answer holds a secret.  Pure."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

ANSWER_BYTES = 500_000
MARK = "flightmode-facts "
"""Begins the line with the answer."""
CLUSTER_URL_VARIABLE = "FLIGHTMODE_DATABASE_URL"
"""Keeps Flightmode's DATABASE_URL, which an ENTRYPOINT may replace."""
RELAYED_PORTS_VARIABLE = "FLIGHTMODE_RELAYED_PORTS"
"""`machines/run_image.py` sets it if the web server reaches only these ports of the machine's loopback."""
READ_ONLY_OPTION = "-c default_transaction_read_only=on"
"""In PGOPTIONS while the application loads."""


@dataclass
class ReleaseProbeRequest:
    """What the probe must know of the deploy."""

    command: str
    domains: list[str]
    archive: str
    """The path of the release's archive.  That of an image has none of the project's files, and need not exist."""
    salt: str
    """The key of the digests.  Each deploy has a new one."""
    is_alone: bool
    """Whether no other machine is asked.  Then only a second process shows a random key."""
    load_s: float
    entrypoint: list[str] = field(default_factory=list)
    """An image's ENTRYPOINT, without an init such as tini."""
    is_image_command: bool = False
    """Whether `command` is the image's CMD."""
    runs_entrypoint: bool = False
    """Whether the ENTRYPOINT starts the probe."""


@dataclass
class VariableFact:
    """An environment variable that the project has asked for."""

    name: str
    is_set: bool
    setting: str = ""
    """The setting that gets its value, if that is known."""


@dataclass
class DatabaseFact:
    """Where a connection leads.  `kind` is the name of the database system."""

    setting: str
    kind: str
    outcome: Literal["ours", "other", "fails"]
    is_main: bool
    error: str = ""
    has_backend: bool = True
    """False if Django could not load the backend, so that no connection was tried."""
    engine_variable: str = ""
    """The variable whose value has made the name of a backend that does not exist."""


@dataclass
class KeyFact:
    """A key that signs or encrypts, or the credential of another service."""

    setting: str
    digests: list[str]
    """One for each process."""
    flaw: Literal["", "empty", "committed", "placeholder", "short"]
    is_used: bool
    variable: str = ""
    """The variable that holds it now."""
    purpose: Literal["signing", "encryption", "other"] = "signing"


@dataclass
class FolderFact:
    """A place to which the application writes.  A path inside the project is relative."""

    setting: str
    path: str
    is_writable: bool
    is_used: bool
    is_file: bool = False
    has_code: bool = False
    users: list[str] = field(default_factory=list)
    """Django's file fields that would store there, and `default_storage` if the project's code imports it."""


@dataclass
class ServiceFact:
    """A cache or a broker that does not answer."""

    setting: str
    role: Literal["cache", "queue"]
    error: str
    is_misplaced: bool
    """Whether the application needs it, and no server is expected at its address."""
    has_wrong_address: bool = True
    """False for the cluster's own server and for one elsewhere, which may be down only for now."""


@dataclass
class LoopbackFact:
    """A server on the machine's loopback, which the web server can't reach from a network of its own."""

    setting: str
    port: int
    is_needed: bool


@dataclass
class QueueFact:
    """A task queue, with the command that would work on it."""

    library: str
    command: str
    is_used: bool
    names: list[str] = field(default_factory=list)
    """The queues to which the application can send tasks, where a worker must choose among them."""
    default_names: list[str] = field(default_factory=list)
    """Those of a worker that names none."""


@dataclass
class ReleaseFacts:
    """All that one machine has found."""

    server: str = ""
    framework: str = ""
    is_image: bool = False
    is_exact: bool = True
    """Whether the probe has followed all that `app.command` does to the environment."""
    are_storages_exact: bool = False
    """Whether nothing that it has left out seems able to change where Django stores files."""
    needs_entrypoint: bool = False
    """Whether the probe should be repeated through the image's ENTRYPOINT."""
    load_error: str = ""
    missing: list[str] = field(default_factory=list)
    """The variables without which the application does not load."""
    missing_module: str = ""
    lacks_async_url: bool = False
    refused_write: FolderFact | None = None
    """The write that has stopped the load."""
    refused_sqlite: str = ""
    """The SQLite file that has stopped the load, unless it is among `databases`."""
    given_names: list[str] = field(default_factory=list)
    """The variables that have a value before any code or .env file sets one."""
    fixed_settings: list[str] = field(default_factory=list)
    """Django's settings that end as a literal, whichever variable was read before."""
    settings_file: str = ""
    """Django's settings module, or the only loaded module that has Flask's settings."""
    production_settings: str = ""
    """A module beside Django's settings, if those are for development."""
    variables: list[VariableFact] = field(default_factory=list)
    databases: list[DatabaseFact] = field(default_factory=list)
    url_setting: str = ""
    """The setting that holds the database's URL, if only one does."""
    engine_variables: dict[str, str] = field(default_factory=dict)
    """The variables that choose Django's database system, each with the project's word for PostgreSQL."""
    keys: list[KeyFact] = field(default_factory=list)
    has_known_fallback: bool = False
    """Whether others can know a key in SECRET_KEY_FALLBACKS."""
    folders: list[FolderFact] = field(default_factory=list)
    storage_settings: list[str] = field(default_factory=list)
    """Which of Django's settings for storages the project has set."""
    services: list[ServiceFact] = field(default_factory=list)
    cut_off_servers: list[LoopbackFact] = field(default_factory=list)
    queues: list[QueueFact] = field(default_factory=list)
    tasks: list[str] | None = None
    """The names of its Celery tasks.  None if they are unknown."""
    called_tasks: list[str] = field(default_factory=list)
    task_signatures: list[int] | None = None
    """A checksum of each Celery task's name and parameters.  None if they are unknown."""
    missing_driver: str = ""
    """The module that the application would need for DATABASE_URL, if the release lacks it."""
    has_async_engine: bool = False
    has_sqlite_queue: bool = False
    queues_at_cache: list[str] = field(default_factory=list)
    """The settings of task queues and result backends that lead to the database of CACHE_URL."""
    cache_variables: list[str] = field(default_factory=list)
    """The variables whose URL leads there."""
    has_redis: bool = True
    is_debug: bool = False
    is_debug_text: bool = False
    refused_domains: list[str] = field(default_factory=list)
    refuses_https_forms: bool = False
    websocket_lack: Literal["", "server", "library"] = ""
    asgi_target: str = ""
    has_memory_channels: bool = False
    unasked: list[str] = field(default_factory=list)
    failed_questions: list[str] = field(default_factory=list)
    """The subjects in `unasked` whose question has failed or hung, and has not just found nothing."""
