"""The conductor: a child of the steward, which carries out one order for the application and then exits."""

import argparse
import asyncio
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flightmode.daemon.startup.plain_structlog import structlog

# isort: split
from flightmode.config import locations_of, parse_config
from flightmode.daemon.factories import build_key_reader, open_store
from flightmode.daemon.startup.json_logging import configure_json_logging
from flightmode.errors import FlightmodeError
from flightmode.model.app.releases import ARCHIVES_DIR
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.app.deploy.orders.conductor import Conductor
from flightmode.parts.app.deploy.orders.runner_steps import encode_step
from flightmode.parts.app.deploy.orders.session import OrderSession, Superseded
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.parts.app.machines.links import MachineLink
from flightmode.parts.app.machines.runner.relay import RunnerLink, open_relay
from flightmode.parts.app.machines.steps import MachineStep
from flightmode.pki.signing_keys import read_order_keys
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.remote.port import RemoteCommandResult
from flightmode.signals import reset_signals
from flightmode.store.signed_store import SignedStore

_log = structlog.get_logger("conductor")


@dataclass(frozen=True, slots=True)
class _EncodingLink:
    """Sends each step to a runner, with the order's settings."""

    runner: RunnerLink
    settings: Mapping[str, Any]

    async def perform(self, step: MachineStep, token: str, stdin: bytes | None = None) -> RemoteCommandResult:
        return await self.runner.perform(encode_step(step, token, self.settings), stdin)

    async def close(self) -> None:
        await self.runner.close()


async def conduct_order(cluster_dir: ClusterDir, node: str, order_id: str) -> None:
    """Carry out the order, if it is open and this node's.  Raises Superseded, StoreError or NodeUnreachable."""
    config = cluster_dir.config
    etcd = open_store(config, node, fast_client_context)
    store = SignedStore(etcd, config.cluster.name, build_key_reader(config, node))
    records = ReleaseRecords(store, config.cluster.name)
    try:
        stored = await records.read()
        order = stored.value.order
        if order is None or order.request.id != order_id or order.node != node:
            raise Superseded
        session = OrderSession(records, stored)
        async with open_relay(config, node) as relay:

            async def open_runner(machine: str, settings: Mapping[str, Any]) -> MachineLink:
                return _EncodingLink(await relay.connect(machine), settings)

            paths = locations_of(config, node)
            keys = read_order_keys(paths.secrets_dir).keys
            await session.run(
                Conductor(cluster_dir, session, open_runner, paths.state_dir / ARCHIVES_DIR, keys).carry_out
            )
    finally:
        await store.close()


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m flightmode.daemon.release_conductor")
    parser.add_argument("--config", type=Path, required=True)
    parser.add_argument("--node", required=True)
    parser.add_argument("--order", required=True)
    asked = parser.parse_args(argv)
    configure_json_logging()
    try:
        config = parse_config(asked.config.read_text(), base=asked.config.absolute().parent, name=str(asked.config))
        asyncio.run(conduct_order(ClusterDir(config, asked.config), asked.node, asked.order))
    except Superseded:
        _log.info("the order has ended, or another conductor has it", order=asked.order)
    except FlightmodeError as failure:
        _log.warning("the order is interrupted", order=asked.order, why=str(failure))
        return 1
    return 0


if __name__ == "__main__":
    reset_signals()
    sys.exit(main())
