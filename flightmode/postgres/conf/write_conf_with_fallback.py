"""Writes flightmode.conf, and falls back to the last settings that worked.

A server with yesterday's settings is better than none.  PostgreSQL checks the configured settings
in a dry run before each start.  Some errors only show in a real start.  After such a failure, the
next start uses the settings with which the server last came up on this machine.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final, Protocol

from flightmode.errors import SettingsRefused
from flightmode.path_exists import path_exists
from flightmode.postgres import settings
from flightmode.postgres.conf import validate
from flightmode.postgres.conf.dry_run import AUTO, logical_slots, needs_logical_level
from flightmode.postgres.conf.remove_alter_system_overrides import OverrideRemover, read_damaged_text
from flightmode.postgres.datadir import recovery_sync_method
from flightmode.postgres.datadir.free_space import is_wal_limit_outdated, slot_wal_limit_mb
from flightmode.postgres.memory_settings import parse_buffers_marker
from flightmode.postgres.settings import PostgresConfig, ReplicationSettings
from flightmode.postgres.system import durable_file_operations, postmaster
from flightmode.postgres.system.failure_log import parse_exit, read_log_tail
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread

_REMARK: Final = "# "


def _render_with_comment(remark: str, parameters: tuple[tuple[str, str], ...]) -> str:
    lines = (f"{name} = {settings.quote_conf_value(text)}\n" for name, text in parameters)
    return "".join([f"{_REMARK}{remark}\n", *lines])


class ConfigRereader(Protocol):
    """Reads this server's configuration from flightmode.toml again."""

    waits: tuple[str, ...]
    """The other changes that the last call found.  They need a restart of the agent."""

    def __call__(self) -> PostgresConfig:
        """Return the current configuration.  Raises ConfigMissing, ConfigInvalid."""


class ConfFile:
    """The flightmode.conf of one node."""

    def __init__(self, config: PostgresConfig) -> None:
        self.config = config
        self.last_word = OverrideRemover(config)
        self.floors: dict[str, int] = {}
        """The minimum values of settings on a standby."""
        self.refused: tuple[str, ...] = ()
        """PostgreSQL's errors about the configured settings."""
        self.altered: frozenset[str] = frozenset()
        """The ALTER SYSTEM settings with which PostgreSQL would not start."""
        self._takes = False
        """Whether PostgreSQL accepts the configured settings.
        Until then, the old ones are written."""
        self._failed: tuple[tuple[str, str], ...] | None = None
        """The parameters with which a start failed."""
        self.last_words = ""
        """The server's fatal message, if its last start failed."""
        self._log_began: int | None = None
        """The size of the server's log when the pending start began."""
        self.writing = asyncio.Lock()
        """Guards each read and write: a reload can run beside a job that sets the sync names."""

    @property
    def path(self) -> Path:
        return self.config.data_dir / settings.CONF

    @property
    def _last_good_path(self) -> Path:
        """The file with the last settings that worked.

        It is outside the data directory, which is cloned to other machines.
        """
        return self.config.log.with_name("postgres.proven")

    @property
    def _failed_start_path(self) -> Path:
        """The file with the settings of a failed start and the reason,
        for the next agent to report."""
        return self.config.log.with_name("postgres.unfit")

    # ---------------------------------------------------------------- judging

    async def validate_settings(self, *, asked: bool = False) -> None:
        """Check the configured settings, and use them if they pass.  Raises PostgresError, OSError.

        Settings with which a start failed stay rejected until they change, or until the operator
        has `asked` for another try.
        """
        await run_in_thread(self.last_word.remove_damaged_lines)
        await run_in_thread(self._load_failed_start)
        if self._failed == self.config.parameters and not asked:
            return
        self._failed = None
        await run_in_thread(durable_file_operations.remove, self._failed_start_path)
        text = settings.render_conf(self.config, ReplicationSettings(None, ()), settings.SLOT_KEEP_LEAST_MB)
        proven = await run_in_thread(self._is_known_good)
        ask = partial(validate.find_conf_errors, self.config, text, text_only=proven)
        self.refused, self.altered = await ask(), frozenset()
        self._takes = not self.refused
        if self.refused and not await ask(altered=False):
            # The configured settings are valid.  The fault is in an ALTER SYSTEM setting.
            self._takes = True
            self.altered = frozenset(each.partition(":")[0] for each in self.refused)

    def build_refusal_error(self, wrong: tuple[str, ...]) -> SettingsRefused:
        """Build the error for rejected settings."""
        told = "PostgreSQL rejects the new settings and keeps the previous ones"
        return SettingsRefused(f"{self.config.name}: {told}: {'; '.join(wrong)}")

    # ---------------------------------------------------------------- starts

    def note_server_starting(self) -> None:
        """Note that the server is about to start with this file."""
        log = self.config.log
        self._log_began = log.stat().st_size if path_exists(log) else 0

    def note_server_started(self, *, waits: bool) -> None:
        """Record that the server answers, so these parameters work on this machine.

        `waits`: some settings in the file still wait for a restart.
        """
        began, self._log_began, self.last_words = self._log_began, None, ""
        if began is None:
            self._load_failed_start()
        if self._takes and began is not None:
            self._save_last_good(self.config.parameters)
        elif not waits and not path_exists(self._last_good_path) and path_exists(self.path):
            self._save_last_good(self._read_parameters())

    def _save_last_good(self, parameters: tuple[tuple[str, str], ...]) -> None:
        durable_file_operations.write_durably(self.config, self._last_good_path, self._render_last_good(parameters))

    def _render_last_good(self, parameters: tuple[tuple[str, str], ...]) -> str:
        """Return the record of a good start: the parameters and a hash of postgresql.auto.conf."""
        altered = self.config.data_dir / AUTO
        mark = sha256(altered.read_bytes() if path_exists(altered) else b"").hexdigest()
        return _render_with_comment(f"ran together with {mark}", parameters)

    def _is_known_good(self) -> bool:
        """Whether the server has run with these parameters and these ALTER SYSTEM settings."""
        wanted = self._render_last_good(self.config.parameters)
        return path_exists(self._last_good_path) and self._last_good_path.read_bytes() == wanted.encode()

    def note_server_stopped(self) -> None:
        """Note that the server is down.

        If its start failed, the next uses the previous parameters.
        """
        if self._log_began is None:
            return
        words, self._log_began = self._read_fatal_log_message(self._log_began), None
        self.last_words, before = words, self._read_last_good()
        if words and before == self.config.parameters:
            # The parameters worked before, so something else broke, such as a library.
            # Check again.
            self._last_good_path.unlink()
        elif words and self._takes and before is not None:
            self._blame_changed_settings(words, before)
            durable_file_operations.write_durably(
                self.config, self._failed_start_path, _render_with_comment(words, self.config.parameters)
            )

    def _blame_changed_settings(self, words: str, before: tuple[tuple[str, str], ...]) -> None:
        """Blame the failed start on the parameters that changed since the last good one."""
        self._takes, self._failed = False, self.config.parameters
        changed = ", ".join(sorted({name for name, _ in set(self._failed) ^ set(before)}))
        self.refused = (f"{changed} in flightmode.toml: PostgreSQL failed to start: {words}",)

    def _load_failed_start(self) -> None:
        """Load a failed start that an earlier agent recorded,
        if the same parameters are configured."""
        if self._failed is not None or not path_exists(self._failed_start_path):
            return
        text, before = self._failed_start_path.read_text(errors="replace"), self._read_last_good()
        if before is not None and settings.parse_conf_settings(text) == self.config.parameters:
            self._blame_changed_settings(text.partition("\n")[0].removeprefix(_REMARK), before)

    def _read_fatal_log_message(self, since: int) -> str:
        failure = parse_exit(read_log_tail(self.config.log, since))
        return "" if failure is None else failure.message

    def _read_last_good(self) -> tuple[tuple[str, str], ...] | None:
        """Return the parameters of the last good start, or None if there is no record."""
        path = self._last_good_path
        text = read_damaged_text(path) if path_exists(path) else ""
        return settings.parse_conf_settings(text) if text and "\0" not in text else None

    # ---------------------------------------------------------------- writing

    def is_outdated(self) -> bool:
        """Whether the file differs from the configured settings, and those were not rejected."""
        least_mb = settings.SLOT_KEEP_LEAST_MB
        config = self._fit_to_machine(self.config)
        wanted = settings.render_conf(config, self.read_replication_settings(), least_mb, self.floors)
        texts = (dict(settings.parse_conf_settings(text)) for text in (wanted, self._read_text()))
        # Ignore this setting: it depends on the free disk space.
        new, old = ({**each, "max_slot_wal_keep_size": ""} for each in texts)
        return not self.refused and new != old

    def is_outdated_for_disk(self) -> bool:
        """Whether the slots' limit no longer fits the disk, or the file lacks the include that stops writes.

        From PostgreSQL 19 on, a logical slot can also appear without a change of the settings.
        """
        text = self._read_text()
        lacks_include = bool(text) and settings.render_full_disk_include(self.config) not in text
        lacks_feedback = bool(text and logical_slots(self.config.data_dir)) and "hot_standby_feedback" not in text
        return lacks_include or lacks_feedback or is_wal_limit_outdated(self.config.data_dir)

    def read_replication_settings(self) -> ReplicationSettings:
        """Read the upstream and the sync names from the file."""
        return settings.parse_replication_settings(self._read_text(), self.config)

    def write(self, changing: ReplicationSettings) -> None:
        """Write the file with the configured parameters,
        or with the previous ones if those failed."""
        self.last_word.remove_overrides(self.altered)
        durable_file_operations.reset_future_mtime(self.config.data_dir / settings.HBA)
        config = self.config
        if not self._takes and path_exists(self.path):
            before = self._read_last_good() if self._failed == config.parameters else None
            config = replace(config, parameters=before or self._read_parameters())
        config = self._fit_to_machine(config)
        text = settings.render_conf(config, changing, slot_wal_limit_mb(config.data_dir), self.floors)
        durable_file_operations.write_durably(config, self.path, text)

    def _fit_to_machine(self, config: PostgresConfig) -> PostgresConfig:
        """Add the disk's settings, and let a running server keep its fitted `shared_buffers`.

        Otherwise a machine whose memory changes while it runs would ask for a restart.
        """
        written_mb = parse_buffers_marker(self._read_text())
        if written_mb is not None and written_mb != config.buffers_mb and postmaster.is_running(config):
            config = replace(config, buffers_mb=written_mb)
        return replace(config, parameters=self._add_disk_settings(config.parameters))

    def _add_disk_settings(self, parameters: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
        """Add the settings that depend on this disk and its data.

        The user's values override defaults.
        """
        data_dir = self.config.data_dir
        fitted = {"recovery_init_sync_method": recovery_sync_method.choose_sync_method(data_dir), **dict(parameters)}
        if needs_logical_level(data_dir):
            fitted["wal_level"] = "logical"
        if fitted.get("wal_level") == "logical" or logical_slots(data_dir):
            # Consumers can only continue on a standby if the primary keeps the catalogs for it.
            fitted.setdefault("hot_standby_feedback", "on")
        return tuple(fitted.items())

    async def rewrite(self, change: Callable[[ReplicationSettings], ReplicationSettings]) -> None:
        """Read, change and write the file under the lock."""
        async with self.writing:
            before = await run_in_thread(self.read_replication_settings)
            await run_in_thread(self.write, change(before))

    async def refit_buffers(self) -> None:
        """Fit `shared_buffers` to a machine that was resized, for a program that starts a server itself."""
        if parse_buffers_marker(await run_in_thread(self._read_text)) not in (None, self.config.buffers_mb):
            await self.rewrite(lambda as_before: as_before)

    def _read_parameters(self) -> tuple[tuple[str, str], ...]:
        """Return the parameters that the file was written with."""
        return settings.parse_user_parameters(self._read_text(), self.config.pg_major)

    def _read_text(self) -> str:
        return read_damaged_text(self.path) if path_exists(self.path) else ""
