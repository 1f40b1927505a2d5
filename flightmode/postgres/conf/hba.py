"""The access rules in pg_hba.conf.  PostgreSQL checks them before they take effect.

With one line that it does not take it does not start.  At a reload it passes the whole file over,
and after a failover every client would stay out.
"""

import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from flightmode.postgres import settings
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import Connection, fetch
from flightmode.postgres.system import files
from flightmode.postgres.system.threads import in_thread

_JUDGED_WITHIN_S = 5.0


class Access:
    """The rules of one server."""

    def __init__(self, config: PostgresConfig) -> None:
        self.config = config
        self.refused: tuple[str, ...] = ()
        """What PostgreSQL has against the rules that are configured; those of before stay."""

    @property
    def path(self) -> Path:
        return self.config.data_dir / settings.HBA

    def admits(self, loaded_wall_s: float) -> bool:
        """Whether the file lets clients in, and was read since: a reload that failed is asked for
        again."""
        if not self.path.exists() or self.path.stat().st_mtime > loaded_wall_s:
            return False
        return settings.admits(self._text())

    def is_settled(self) -> bool:
        """Whether PostgreSQL has said what it thinks of the rules that are configured."""
        return bool(self.refused) or self._taken() == self.config.hba

    def waits(self) -> bool:
        """Whether clients are in by other rules than those that it could be asked about now."""
        return self._is_open() and not self.is_settled()

    def write(self, *, admit: bool) -> None:
        """The rules that PostgreSQL took last, or took never: then there is no file yet.

        Also the time of the file when its text stays: a wall clock that was set back since it was
        written would have it look newer than whatever has read it, and nobody would be let in.
        """
        self._write(self._taken(), admit=admit)
        os.utime(self.path)

    async def take_up(self, connection: Connection, *, admit: bool) -> None:
        """Write the rules that are configured, if PostgreSQL takes them; the caller reloads them.

        They are judged in the file itself, where any reload would find them: only when clients are
        in, or shall be.  Raises PostgresError, OSError.
        """
        if not admit and not await in_thread(self._is_open):
            # Our own rules name the nodes, of which one may be new.
            await in_thread(self._write, await in_thread(self._taken), admit=False)
            return
        lines = await in_thread(self._write_for_judging)
        rows = await fetch(connection, queries.HBA_ERRORS, within_s=_JUDGED_WITHIN_S)
        wrong = {int(number) - 1: str(error) for number, error in rows}
        self.refused = tuple(f"{lines[at]}: {error}" for at, error in sorted(wrong.items()))
        await in_thread(self._heed, wrong)

    def _write_for_judging(self) -> list[str]:
        """The lines of the file.  Whoever starts the server now goes by the remarks at its end."""
        text = settings.hba(self.config, admit=True, taken=self._taken())
        self._put(text)
        return text.splitlines()

    def _heed(self, wrong: Mapping[int, str]) -> None:
        """Nothing is wrong: as configured.  Else as before; and where nothing was, what stands
        before the first line that is wrong: it may reject whom one behind it lets in."""
        rules = self.config.hba
        if wrong:
            ours = len(settings.hba(self.config, admit=False).splitlines())
            rules = self._taken() or rules[: max(min(wrong) - ours, 0)]
        self._write(rules, admit=True)

    def _write(self, rules: tuple[str, ...], *, admit: bool) -> None:
        kept = None if admit else rules
        self._put(settings.hba(replace(self.config, hba=rules), admit=admit, taken=kept))

    def _put(self, text: str) -> None:
        """Clients that are in stay in: they do not wait for the reload of a file that is newer."""
        before = self.path.stat().st_mtime_ns if self._is_open() else None
        files.write(self.config, self.path, text)
        if before is not None and settings.admits(text):
            os.utime(self.path, ns=(before, before))

    def _is_open(self) -> bool:
        return self.path.exists() and settings.admits(self._text())

    def _taken(self) -> tuple[str, ...]:
        return settings.taken_in(self._text()) if self.path.exists() else self.config.hba

    def _text(self) -> str:
        return self.path.read_text() if self.path.exists() else ""
