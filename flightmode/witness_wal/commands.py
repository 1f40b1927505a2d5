"""Builds the command lines of `flightmode-wal`, without the program's own name."""

from pathlib import Path

from flightmode.config import Config, locations_of
from flightmode.config.derived.derived_values import find_wal_witness, list_database_nodes
from flightmode.model.cluster.signing_keys import ORDER_KEY

_ROLE = "flightmode_replication"
_PASSPHRASE = "backup-passphrase"


def locate_secret(config: Config, node: str) -> Path:
    """Return the file of the secret that encrypts the WAL.  The witness has neither of the two.

    With backups it is their passphrase, so that a restore needs no further secret.
    """
    return locations_of(config, node).secrets_dir / (ORDER_KEY if config.backup.kind is None else _PASSPHRASE)


def send_arguments(config: Config, node: str) -> list[str]:
    """Return the arguments of a database node's sender.  It rests until its agent writes an order."""
    paths = locations_of(config, node)
    return [
        "send",
        *("--socket", str(paths.socket_dir / f".s.PGSQL.{config.nodes[node].postgres_port}")),
        *("--user", _ROLE),
        *("--tls-dir", str(paths.tls_dir)),
        *("--secret-file", str(locate_secret(config, node))),
        *("--order-file", str(paths.wal_order_file)),
        *("--report-file", str(paths.wal_report_file)),
    ]


def serve_arguments(config: Config, witness: str, listen_host: str) -> list[str]:
    """Return the arguments of the witness's store."""
    paths = locations_of(config, witness)
    return [
        "serve",
        *("--host", listen_host, "--port", str(config.nodes[witness].wal_port)),
        *("--tls-dir", str(paths.tls_dir)),
        *("--store-dir", str(paths.witness_wal_dir)),
        *(word for node in list_database_nodes(config) for word in ("--node", node)),
    ]


def witness_source(config: Config, node: str) -> list[str] | None:
    """Return the arguments with which this database node reads the witness.  None: there is no witness."""
    name = find_wal_witness(config)
    if name is None:
        return None
    witness, tls_dir = config.nodes[name], locations_of(config, node).tls_dir
    return ["--host", witness.host, "--port", str(witness.wal_port), "--tls-dir", str(tls_dir)]


def directory_source(store_dir: Path) -> list[str]:
    """Return the arguments that read a copy of the witness's directory."""
    return ["--store-dir", str(store_dir)]
