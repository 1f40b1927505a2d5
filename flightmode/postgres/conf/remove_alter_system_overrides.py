"""Keeps ALTER SYSTEM and edits of postgresql.conf from overriding Flightmode's settings.

PostgreSQL reads postgresql.auto.conf (ALTER SYSTEM) last, and within a file the last line wins.
Only command-line arguments override that, but they can't change at run time, as a detach and the
sync set must.  So before we write a setting, we remove whatever would override it.  A standby that
somebody has pointed elsewhere can then still be detached and promoted.

An ALTER SYSTEM in the same few milliseconds may be lost, or may win once more.  Settings that
matter are verified after the reload, and written again if needed.
"""

import re
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import structlog

from flightmode.path_exists import path_exists
from flightmode.postgres import replication_origin_limit, settings
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations

_log = structlog.get_logger("postgres.last_word")

_TOLD_S: Final = 600.0
_USER_FILES: Final = ("postgresql.conf", "postgresql.auto.conf")
_WELL_FORMED: Final = re.compile(r"\s*([A-Za-z_][\w.]{2,}[\s=]+('([^'\\]|\\.|'')*'|[\w.:/+-]+)\s*)?(#.*)?\s*", re.ASCII)
"""A setting, a comment or an empty line.  Random bytes also form short lines that are valid text."""


def read_damaged_text(path: Path) -> str:
    """Read a file that may be damaged.  Bytes that are not UTF-8 become NUL, so that all damage looks alike."""
    return path.read_text(errors="replace").replace("\N{REPLACEMENT CHARACTER}", "\0")


class OverrideRemover:
    """Removes overriding settings from one data directory."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._taken_out: dict[str, float] = {}
        self.damaged_copies: tuple[str, ...] = ()
        """The paths of the copies of damaged files.  Each is a warning until a person deletes it."""

    def remove_overrides(self, refused: Iterable[str] = ()) -> None:
        """Remove the overrides.

        Call it before writing flightmode.conf.  Takes effect at the next reload.

        The settings in `refused`, which PostgreSQL would not start with, are removed too.
        """
        self.remove_damaged_lines()
        conf, auto = (self._config.data_dir / name for name in _USER_FILES)
        text = conf.read_text() if path_exists(conf) else ""
        durable_file_operations.write_durably(self._config, conf, settings.append_include_line(text))
        text = auto.read_text() if path_exists(auto) else ""
        # With less room, the server would die in recovery if its WAL mentions the origins of version 0.2.0.
        low = replication_origin_limit.find_too_low_override(text, dict(self._config.parameters), self._config.pg_major)
        names = (*settings.find_managed_settings(text), *low)
        durable_file_operations.write_durably(
            self._config, auto, settings.strip_managed_settings(text, {*refused, *low})
        )
        if names:
            _log.warning("removed settings that Flightmode manages from postgresql.auto.conf", settings=names)
            self._taken_out.update(dict.fromkeys(names, time.monotonic()))

    def remove_damaged_lines(self) -> None:
        """Remove the unreadable lines of a damaged file, with which PostgreSQL would not start."""
        for name in (*_USER_FILES, settings.CONF):
            path = self._config.data_dir / name
            text = read_damaged_text(path) if path_exists(path) else ""
            if "\0" in text:
                _log.warning("a file of settings is damaged: dropping its unreadable lines", path=str(path))
                if name in _USER_FILES:
                    copy = path.with_name(f"{name}.damaged")
                    durable_file_operations.write_durably(self._config, copy, text.replace("\0", ""))
                whole = (
                    f"{line}\n"
                    for line in text.split("\n")
                    if line and "\0" not in line and _WELL_FORMED.fullmatch(line)
                )
                durable_file_operations.write_durably(self._config, path, "".join(whole))

    def find_damaged_copies(self) -> None:
        """Update `damaged_copies`."""
        paths = (self._config.data_dir / f"{name}.damaged" for name in _USER_FILES)
        self.damaged_copies = tuple(str(each) for each in paths if path_exists(each))

    @property
    def removed_settings(self) -> tuple[str, ...]:
        """Return the names of the settings that were removed recently."""
        since_s = time.monotonic() - _TOLD_S
        return tuple(name for name, at_s in self._taken_out.items() if at_s > since_s)
