"""Our settings have the last word, also when somebody sets one of them while PostgreSQL runs.

PostgreSQL reads postgresql.auto.conf (ALTER SYSTEM) after every other file, and of two lines in
postgresql.conf the later one counts.  Only arguments of the server win over that.  They can't be
changed while it runs, and a detach and the sync set have to be.  So whenever we write a setting,
what would win over it is taken out first: a standby that somebody has pointed elsewhere can still
be detached and promoted.

Somebody's ALTER SYSTEM in the same few milliseconds may get lost, or win once more; a setting that
counts is proven after the reload, and written again.
"""

import time
from collections.abc import Container
from typing import Final

import structlog

from flightmode.postgres import settings
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import files

_log = structlog.get_logger("postgres.last_word")

_TOLD_S: Final = 600.0


class LastWord:
    """Of one data directory."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._taken_out: dict[str, float] = {}

    def take(self, refused: Container[str] = ()) -> None:
        """Before flightmode.conf is written; it counts from the next reload or start on.

        `refused`: what PostgreSQL would not run with goes too.
        """
        conf, auto = (
            self._config.data_dir / name for name in ("postgresql.conf", "postgresql.auto.conf")
        )
        text = conf.read_text() if conf.exists() else ""
        files.write(self._config, conf, settings.with_include(text))
        text = auto.read_text() if auto.exists() else ""
        names = settings.ours_in(text)
        files.write(self._config, auto, settings.without_ours(text, refused))
        if names:
            _log.warning(
                "removed settings that Flightmode manages from postgresql.auto.conf", settings=names
            )
            self._taken_out.update(dict.fromkeys(names, time.monotonic()))

    @property
    def taken_out(self) -> tuple[str, ...]:
        """The settings of others that were taken out lately."""
        since_s = time.monotonic() - _TOLD_S
        return tuple(name for name, at_s in self._taken_out.items() if at_s > since_s)
