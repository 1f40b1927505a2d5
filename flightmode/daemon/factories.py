"""Builds a node's settings for PostgreSQL, etcd and the backup repository from flightmode.toml."""

import os
import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from flightmode.agent.clock import SystemClock
from flightmode.backups.pgbackrest.ancestry import read_passphrase_stanzas
from flightmode.backups.pgbackrest.find_stanzas import CopiedWal
from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.backups.pgbackrest.settings import PASSPHRASE, SECOND_FILES, ArchiveConfig, required_secret_names
from flightmode.config import Config, etcd_endpoints, locations_of
from flightmode.config.backup import Backup
from flightmode.config.derived.backup_places import with_second_storage
from flightmode.config.derived.derived_values import client_hba_lines, postgres_parameters
from flightmode.errors import FlightmodeError, NoBackups
from flightmode.machine.nat_listen_address import listen_address
from flightmode.machine.total_memory import memory_mb, unshared_memory_mb
from flightmode.model.cluster.member import NodeKind
from flightmode.model.cluster.signing_keys import OrderKeys
from flightmode.model.hosts.api_and_ssh_address import bracket_ipv6
from flightmode.model.node_users import POSTGRES_TLS
from flightmode.path_exists import path_exists
from flightmode.pki import client_context, read_secret
from flightmode.pki.private_files import CLIENTS
from flightmode.pki.signing_keys import read_order_keys
from flightmode.postgres.datadir.offline_state import read_major_version
from flightmode.postgres.memory_settings import fit_buffers_mb
from flightmode.postgres.settings import PostgresConfig, PostgresPeer
from flightmode.postgres.system.bin_dir import expected_bin_dir, find_bin_dir
from flightmode.postgres.system.os_user import look_up_system_user
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.store.etcd import EtcdStore

MakeContext = Callable[[Path], ssl.SSLContext]
"""Builds a TLS context: `pki.client_context` or `fast_client_context`."""


def postgres_config(config: Config, node: str, major: int | None = None) -> PostgresConfig:
    """Build the configuration of this node's PostgreSQL, by default for its data's major.

    Raises ConfigInvalid if its system user or its programs are missing.
    """
    places, me = locations_of(config, node), config.nodes[node]
    user = look_up_system_user(config.postgres.user)
    major = major or _local_postgres_major(config, places.data_dir)
    # `provision` gives PostgreSQL a certificate of its own.
    tls_dir = places.tls_dir.with_name(POSTGRES_TLS)
    tls_dir = tls_dir if os.path.exists(tls_dir / "node.key") else places.tls_dir
    peers = tuple(
        PostgresPeer(name, each.host, each.postgres_port)
        for name, each in config.nodes.items()
        if name != node and each.kind is NodeKind.DATABASE
    )
    return PostgresConfig(
        name=node,
        host=me.host,
        port=me.postgres_port,
        data_dir=GuardedPath(places.data_dir),
        bin_dir=find_bin_dir(postgres_bin_dir(config, major), major),
        socket_dir=GuardedPath(places.socket_dir),
        secrets_dir=places.secrets_dir,
        log=GuardedPath(places.postgres_log),
        tls_dir=tls_dir if config.postgres.tls else None,
        peers=peers,
        parameters=postgres_parameters(config),
        hba=client_hba_lines(config),
        user=user.pw_name,
        uid=user.pw_uid,
        gid=user.pw_gid,
        pg_major=major,
        also_at=config.postgres.also_at,
        clients_ca=clients_ca if path_exists(clients_ca := tls_dir / CLIENTS) else None,
        archive_every_s=None if config.backup.kind is None else config.backup.archive_every_s,
        copy_mb_per_s=config.postgres.copy_mb_per_s,
        behind_nat=listen_address(me.host) != me.host,
        memory_mb=memory_mb(),
        buffers_mb=fit_buffers_mb(unshared_memory_mb()),
        limits_memory=config.provision.tune_kernel,
    )


def postgres_bin_dir(config: Config, major: int) -> Path:
    """Return where that major's programs should be."""
    configured = config.postgres.bin_dir
    if configured is not None and major == config.cluster.postgres_major:
        return configured
    return expected_bin_dir(configured, major)


def _local_postgres_major(config: Config, data_dir: Path) -> int:
    """Return the data's major, because flightmode.toml is behind after a major upgrade.

    Without data, or without programs for it, return the configured one.
    """
    with suppress(FlightmodeError, OSError):
        major = read_major_version(data_dir)
        if major != config.cluster.postgres_major:
            find_bin_dir(postgres_bin_dir(config, major), major)
        return major
    return config.cluster.postgres_major


_AGENTS: Final = ("cluster", "nodes", "timing", "guards", "tls", "secrets", "paths", "postgres")
"""The sections of flightmode.toml that an agent uses."""


class ConfigReloader:
    """Rereads flightmode.toml for the PostgreSQL settings that need no restart of the agent."""

    def __init__(self, read: Callable[[], Config], began: Config, node: str) -> None:
        """`began` is the configuration that this agent started with."""
        self._read, self._began, self._node = read, began, node
        self._last = began
        self.waits: tuple[str, ...] = ()

    def __call__(self) -> PostgresConfig:
        now = self._read()
        self.waits = tuple(
            f"[{name}]"
            for name in _AGENTS
            if _non_reloadable_settings(now, name) != _non_reloadable_settings(self._began, name)
        )
        self._last = now
        return self.with_last_settings(postgres_config(self._began, self._node))

    def with_last_settings(self, config: PostgresConfig) -> PostgresConfig:
        """Return `config` with the parameters, access rules and memory limit of the last reading."""
        config = replace(config, limits_memory=self._last.provision.tune_kernel)
        return replace(config, parameters=postgres_parameters(self._last), hba=client_hba_lines(self._last))

    def build_backup_client(self) -> PgBackRest:
        """Build the repository's client.  Raises like `archive_config`.

        It has its own locks, apart from the steward's.
        """
        found = archive_config(self._read(), self._node)
        return PgBackRest(replace(found, home=found.home.with_name(f"{found.home.name}.refill")))

    def build_second_backup_client(self) -> PgBackRest | None:
        """Like `build_backup_client`, for the second storage.  None: there is none."""
        found = second_archive_config(self._read(), self._node)
        if found is None:
            return None
        return CopiedWal(replace(found, home=found.home.with_name(f"{found.home.name}.refill")))


def _non_reloadable_settings(config: Config, section: str) -> object:
    """Return a section without the keys that a reload applies."""
    found = getattr(config, section)
    if section != "postgres":
        return found
    return config.postgres.model_copy(update={"parameters": {}, "hba": []})


def archive_config(config: Config, node: str) -> ArchiveConfig:
    """Build the configuration of the backup repository.

    Raises NoBackups if flightmode.toml has none, or FileMissing for a missing key or passphrase.
    """
    return _build_archive_config(config, node, config.backup, is_second=False)


def second_archive_config(config: Config, node: str) -> ArchiveConfig | None:
    """Build the configuration of the second storage.  None: flightmode.toml has none.

    It needs no key of the first storage, and has its own locks.  Raises like `archive_config`.
    """
    place = with_second_storage(config.backup)
    return None if place is None else _build_archive_config(config, node, place, is_second=True)


def _build_archive_config(config: Config, node: str, place: Backup, *, is_second: bool) -> ArchiveConfig:
    kind, files = place.kind, SECOND_FILES if is_second else {}
    if kind is None:
        raise NoBackups("flightmode.toml does not say where backups are kept: [backup] kind")
    places, server = locations_of(config, node), postgres_config(config, node)
    secrets = {name: read_secret(places.secrets_dir, files.get(name, name)) for name in required_secret_names(kind)}
    return ArchiveConfig(
        stanza=config.cluster.name,
        place=place,
        secrets=secrets,
        secrets_dir=places.secrets_dir,
        home=places.backup_dir.with_suffix(".second") if is_second else places.backup_dir,
        data_dir=server.data_dir,
        socket_dir=server.socket_dir,
        port=server.port,
        uid=server.uid,
        gid=server.gid,
        pg_major=server.pg_major,
        renewed=read_passphrase_stanzas(places.secrets_dir, secrets[PASSPHRASE]),
        is_second=is_second,
    )


def build_key_reader(config: Config, node: str) -> Callable[[], OrderKeys] | None:
    """Return what reads this node's keys for orders.  None: it is the witness."""
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return None
    return partial(read_order_keys, locations_of(config, node).secrets_dir)


def open_store(config: Config, node: str, context: MakeContext = client_context) -> EtcdStore:
    """Build the etcd client, which prefers this node's member.  Raises what `context` raises."""
    me = config.nodes[node]
    own = f"https://{bracket_ipv6(me.host)}:{me.etcd_client_port}"
    return EtcdStore(
        tuple(sorted(etcd_endpoints(config), key=lambda url: url != own)),
        context(locations_of(config, node).tls_dir),
        clock=SystemClock().now_s,
        deadline_s=min(1.0, config.timing.ttl_s / 5),
    )
