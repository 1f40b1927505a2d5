"""Manages pg_hba.conf, and has PostgreSQL check new rules before they take effect.

One invalid line keeps PostgreSQL from starting.  At a reload it ignores the whole file, so after a
failover no client could connect.
"""

import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from flightmode.path_exists import path_exists
from flightmode.postgres import settings
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import Connection, fetch_rows
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread

_JUDGED_WITHIN_S = 5.0


class HbaFile:
    """The pg_hba.conf of one server."""

    def __init__(self, config: PostgresConfig) -> None:
        self.config = config
        self.refused: tuple[str, ...] = ()
        """PostgreSQL's errors about the configured rules.  The previous rules stay in force."""

    @property
    def path(self) -> Path:
        return self.config.data_dir / settings.HBA

    def admits_clients(self, loaded_wall_s: float) -> bool:
        """Whether the file admits clients and the server has loaded it since it was written.

        If not, the agent repeats the reload.
        """
        if not path_exists(self.path) or self.path.stat().st_mtime > loaded_wall_s:
            return False
        return settings.hba_admits_clients(self._read_text())

    def are_rules_checked(self) -> bool:
        """Whether PostgreSQL has accepted or rejected the configured rules."""
        # A file that was damaged or replaced by hand lacks our own rules, and must be written again.
        is_current = not path_exists(self.path) or settings.READERS in self._read_text()
        return bool(self.refused) or (is_current and self._read_accepted_rules() == self.config.hba)

    def waits(self) -> bool:
        """Whether clients are admitted under old rules,
        and the configured ones still need a check."""
        return self._is_open_to_clients() and not self.are_rules_checked()

    def write(self, *, admit: bool) -> None:
        """Write the rules that PostgreSQL accepted last,
        or the configured ones if there is no file yet.

        Updates the file's mtime even if the text is unchanged.  After the wall clock was set back,
        the file would otherwise look newer than every reload, and no client would be admitted.
        """
        self._write_rules(self._read_accepted_rules(), admit=admit)
        os.utime(self.path)

    async def apply_rules_if_valid(self, connection: Connection, *, admit: bool) -> None:
        """Write the configured rules if PostgreSQL accepts them.  The caller reloads.

        PostgreSQL can only check the real file, which any reload would activate.  So the check runs
        only while clients are admitted, or are about to be.  Raises PostgresError, OSError.
        """
        if not admit and not await run_in_thread(self._is_open_to_clients):
            # Our own rules list the nodes, and a node may have been added.
            await run_in_thread(self._write_rules, await run_in_thread(self._read_accepted_rules), admit=False)
            return
        lines = await run_in_thread(self._write_unchecked_rules)
        rows = await fetch_rows(connection, queries.HBA_ERRORS, within_s=_JUDGED_WITHIN_S)
        wrong = {int(number) - 1: str(error) for number, error in rows}
        self.refused = tuple(f"{lines[at]}: {error}" for at, error in sorted(wrong.items()))
        await run_in_thread(self._apply_or_revert_rules, wrong)

    def _write_unchecked_rules(self) -> list[str]:
        """Write the unchecked rules, and return the file's lines.

        A restart during the check uses the accepted rules, which are kept in comments at the end.
        """
        text = settings.render_hba(self.config, admit=True, taken=self._read_accepted_rules())
        self._write_hba_and_ident(text)
        return text.splitlines()

    def _apply_or_revert_rules(self, wrong: Mapping[int, str]) -> None:
        """Write the rules that follow from the check:
        the configured ones, or on an error the previous ones.

        Without previous rules, keep only the lines before the first invalid one, because that line
        may reject a client that a later line admits.
        """
        rules = self.config.hba
        if wrong:
            ours = len(settings.render_hba(self.config, admit=False).splitlines())
            rules = self._read_accepted_rules() or rules[: max(min(wrong) - ours, 0)]
        self._write_rules(rules, admit=True)

    def _write_rules(self, rules: tuple[str, ...], *, admit: bool) -> None:
        kept = None if admit else rules
        self._write_hba_and_ident(settings.render_hba(replace(self.config, hba=rules), admit=admit, taken=kept))

    def _write_hba_and_ident(self, text: str) -> None:
        """Write the file, and the map of users to which it refers.

        If it admits clients before and after, keep its mtime, so that it doesn't count as waiting
        for a reload.  Otherwise the proxies would drop their connections.
        """
        durable_file_operations.write_durably(
            self.config, self.path.with_name(settings.IDENT), settings.render_ident(self.config)
        )
        stays_open = self._is_open_to_clients() and settings.hba_admits_clients(text)
        mtime_ns = self.path.stat().st_mtime_ns if stays_open else None
        durable_file_operations.write_durably(self.config, self.path, text, mtime_ns)

    def _is_open_to_clients(self) -> bool:
        return path_exists(self.path) and settings.hba_admits_clients(self._read_text())

    def _read_accepted_rules(self) -> tuple[str, ...]:
        return settings.parse_accepted_hba_rules(self._read_text()) if path_exists(self.path) else self.config.hba

    def _read_text(self) -> str:
        return self.path.read_text(errors="replace") if path_exists(self.path) else ""
