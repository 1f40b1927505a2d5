"""Connects the API's web page to flightmode.toml, the other nodes and PostgreSQL."""

import asyncio
import importlib
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from flightmode.api.hooks import ApiNode
from flightmode.config import locations_of
from flightmode.config.derived.derived_values import api_url
from flightmode.errors import NodeUnreachable
from flightmode.model.postgres.statement_stats import TopStatements
from flightmode.node_client import NodeApiClient

if TYPE_CHECKING:
    from flightmode.health.preflight_facts import FlightExpectations

_WITHIN_S: Final = 3.0


class NodeSources:
    """The `ExternalSources` of one node.  It imports what it needs late, and in a thread."""

    def __init__(self, node: ApiNode) -> None:
        self._config, self._node = node.config, node
        self._expected: FlightExpectations | None = None
        self._asking = asyncio.Lock()

    async def preflight_expectations(self) -> FlightExpectations:
        if self._expected is None:
            await asyncio.to_thread(importlib.import_module, "flightmode.alerts.channels.build_channels")
            self._expected = await self._expected_from_config()
        return self._expected

    async def _expected_from_config(self) -> FlightExpectations:
        from flightmode.alerts.channels.build_channels import list_expiring_tokens
        from flightmode.alerts.rules.expectations import read_expectations
        from flightmode.alerts.secret_names import HEARTBEAT_SECRET

        config = self._config
        has_heartbeat = (locations_of(config, self._node.name).secrets_dir / HEARTBEAT_SECRET).exists()
        # Without addresses, it asks no service, and lists the dates of flightmode.toml.
        tokens = await list_expiring_tokens(config, {})
        return replace(read_expectations(config, has_heartbeat=has_heartbeat), tokens=tokens)

    async def get_from_node(self, node: str, path: str) -> Any:
        async with NodeApiClient(lambda: self._node.tls) as client:
            reply = await client.get(api_url(self._config, node) + path, _WITHIN_S)
        if (answer := reply.parse_json()) is None:
            raise NodeUnreachable(f"{node} does not answer")
        if reply.status != 200:
            raise NodeUnreachable(answer["error"]["message"])
        return answer

    async def read_statement_stats(self) -> TopStatements:
        await asyncio.to_thread(importlib.import_module, "flightmode.postgres.health.slow_statements")
        from flightmode.postgres.health.slow_statements import slowest_statements

        # One connection at most, however many pages are open.
        async with self._asking:
            server = await asyncio.to_thread(self._node.find_postgres)
            return await slowest_statements(server)
