"""Tries whether each database node reaches the witness's store.  It only warns."""

from collections.abc import Mapping
from shlex import join

from flightmode.config import Config
from flightmode.config.derived.derived_values import find_wal_witness
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.provision.desired.systemd_units import WAL_PROGRAM
from flightmode.remote.port import RemoteHost
from flightmode.witness_wal.commands import witness_source

_WITHIN_S = 20
_TAIL = 200


async def warn_of_unreachable_store(config: Config, remotes: Mapping[str, RemoteHost], report: Report) -> None:
    """Ask the store from each of these database nodes.  Raises HostUnreachable."""
    witness = find_wal_witness(config)
    if witness is None:
        return
    for name, remote in remotes.items():
        ask = join(("timeout", str(_WITHIN_S), WAL_PROGRAM, "list", *(witness_source(config, name) or ())))
        done = await remote.run(f"{ask} >/dev/null", within_s=3 * _WITHIN_S)
        if done.status != 0:
            why = escape_unprintable(done.err.strip()[-_TAIL:]) or "no answer"
            text = (
                f"{name} can't copy its WAL to {witness} ({why}). The cluster works as before. Open port "
                f"{config.nodes[witness].wal_port}/tcp of {witness} for the database nodes, in your provider's "
                "firewall and in firewalld. If it is open: flightmode logs --wal"
            )
            report(Caution(text))
