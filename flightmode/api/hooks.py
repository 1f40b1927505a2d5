"""How an optional part adds itself to a node's API."""

import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import ClassVar

from flightmode.api.routes.context import ApiContext, ApiPart
from flightmode.config import Config
from flightmode.postgres.settings import PostgresConfig


@dataclass(frozen=True, slots=True, eq=False)
class ApiNode:
    """The node on which the API runs, and how it reaches the others and its PostgreSQL."""

    config: Config
    name: str
    peer_urls: Sequence[str]
    tls: ssl.SSLContext
    find_postgres: Callable[[], PostgresConfig]
    """Blocks.  Raises ConfigInvalid."""


@dataclass(frozen=True, slots=True)
class ApiHooks:
    """Every node loads these, because all describe the same API.  So `start` imports the code of an optional part."""

    PLACE: ClassVar[str] = "api"

    start: Callable[[ApiContext, ApiNode], ApiPart] = lambda _api, _node: ApiPart()
    """Builds the part, if flightmode.toml uses it."""
    start_unused: Callable[[ApiContext], ApiPart] = lambda _: ApiPart()
    """Builds the routes that answer if flightmode.toml does not use the part."""
