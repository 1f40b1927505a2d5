"""Gives the agent the adapters that fit its data directory, whose major changes in an upgrade."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from flightmode.agent.other_copies import WitnessAndStorages
from flightmode.config import Config, policy_of
from flightmode.daemon.factories import ConfigReloader, postgres_config
from flightmode.errors import ConfigInvalid, DataUnreadable
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.failover_readiness_results import NodeReadiness
from flightmode.model.postgres.old_data import OldDataJudge
from flightmode.model.postgres.postgres_state import FenceView, PostgresView
from flightmode.model.wal.longest_history import Copy
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.datadir.begin_timeline import begin_timeline
from flightmode.postgres.datadir.wal_end import read_local_copy
from flightmode.postgres.health.promotion_readiness import ReadinessChecker
from flightmode.postgres.major_upgrade.upgrade_steps import LocalMajorUpgrade
from flightmode.postgres.major_upgrade.workspace import find_data_dir_major
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system.nonblocking_reads import NonblockingReader
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.postgres.wal.fetch_from_backup import BackupWalRefiller
from flightmode.witness_wal.commands import locate_secret, witness_source


class CurrentMajor:
    """Implements `Postgres`, `LocalWal`, `WalRefiller` and `SelfTest`, by passing the calls on."""

    def __init__(self, config: Config, node: str, reread: ConfigReloader) -> None:
        self._file, self._node, self._reread = config, node, reread
        self._disk = NonblockingReader()
        self._checked = False
        self.state: Callable[[], ClusterState | None] = lambda: None
        """Returns the state that the agent has last read."""
        self._rebuild_adapters(postgres_config(config, node))

    def _rebuild_adapters(self, config: PostgresConfig) -> None:
        self.config = config
        self._server = PostgresServer(config, self._reread)
        self._refilling = BackupWalRefiller(
            config, self._reread.build_backup_client, second=self._reread.build_second_backup_client
        )
        self._self_test = ReadinessChecker(config)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._server, name)

    async def observe(self, fence: FenceView) -> PostgresView:
        """Observe with the programs of the data's major.  Only a stopped server changes it."""
        state = self.state()
        is_upgraded = state is not None and state.upgrade is not None
        may_change = is_upgraded or self.config.pg_major != self._major_of_cluster()
        if may_change and not (self._checked and fence.running):
            # Data that can't be read, or whose programs are missing, changes nothing.
            with suppress(DataUnreadable, ConfigInvalid, OSError, ValueError):
                await self._switch_to_data_version()
        return await self._server.observe(fence)

    async def _switch_to_data_version(self) -> None:
        found = await self._disk.read("its version", lambda: find_data_dir_major(self.config.data_dir))
        major = found or self._major_of_cluster()
        if major != self.config.pg_major:
            config, before = await self._load_config_for_major(major), self._server
            self._rebuild_adapters(config)
            await before.close()
        self._checked = True

    def _major_of_cluster(self) -> int:
        state, configured = self.state(), self._file.cluster.postgres_major
        return configured if state is None else state.postgres_major(configured)

    async def _load_config_for_major(self, major: int) -> PostgresConfig:
        config = await run_in_thread(postgres_config, self._file, self._node, major)
        return self._reread.with_last_settings(config)

    async def clone(self, member: str, judge: OldDataJudge | None = None) -> None:
        """Copy with the programs of the cluster's major, whatever the old directory holds."""
        major = self._major_of_cluster()
        if major == self.config.pg_major:
            await self._server.clone(member, judge)
        else:
            await PostgresServer(await self._load_config_for_major(major)).clone(member)

    async def read_local_copy(self) -> tuple[Copy, Lsn]:
        return await read_local_copy(self.config)

    async def begin_timeline(self, skipped: tuple[int, ...]) -> bool:
        return await begin_timeline(self.config, skipped)

    async def fetch_missing_wal(self, member: str) -> None:
        await self._refilling.fetch_missing_wal(member)

    def build_other_copies(self) -> WitnessAndStorages:
        source, secret = witness_source(self._file, self._node), locate_secret(self._file, self._node)
        first, second = self._reread.build_backup_client, self._reread.build_second_backup_client
        storages = {"the first storage": first, "the second storage": second}
        return WitnessAndStorages(lambda: self.config, source, secret, storages, policy_of(self._file).disk_floor)

    async def readiness(self, proxies: tuple[str, ...]) -> NodeReadiness:
        return await self._self_test.readiness(proxies)


class CurrentDirectories:
    """Implements `MajorUpgrade`.  pg_upgrade needs the settings that were reloaded meanwhile."""

    def __init__(self, config: PostgresConfig, reread: ConfigReloader, programs: Callable[[int], Path]) -> None:
        self._config, self._reread, self._programs = config, reread, programs
        self._directories = LocalMajorUpgrade(config, programs)

    def __getattr__(self, name: str) -> Any:
        config = self._reread.with_last_settings(self._config)
        if config != self._config:
            self._config, self._directories = config, LocalMajorUpgrade(config, self._programs)
        return getattr(self._directories, name)
