"""The setup that `test_carry_witness_store.py` shares with other tests."""

from collections.abc import Callable
from pathlib import Path

from flightmode.provision.carry_witness_store import carry_witness_store
from flightmode.remote.ssh import SshHost, SshLogin
from tests.integration.ssh_server import ssh_server


async def carry(room: Path, store: Path, rewritten: Callable[[str], str] = str) -> str:
    """Carry a store to `room / "carried"`.  One SSH server plays both machines."""
    async with ssh_server(room / "key", rewritten) as port:
        (room / "known_hosts").unlink(missing_ok=True)
        host = await SshHost.connect("wit", "127.0.0.1", SshLogin("root", port, room / "key", room / "known_hosts"))
        try:
            return await carry_witness_store(host, store, host, room / "carried")
        finally:
            await host.close()
