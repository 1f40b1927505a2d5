"""One server's flightmode.conf: the configured settings, if PostgreSQL can run with them.

Else it says what was in force before: a server with yesterday's settings is better than none.
Before a start PostgreSQL judges them (`trial`); what only a start can tell is found out by that,
and the next start goes by the settings with which the server last came up on this machine.
"""

import asyncio
import re
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final, Protocol

from flightmode.errors import SettingsRefused
from flightmode.postgres import settings
from flightmode.postgres.conf import recovery_sync_method, validate
from flightmode.postgres.conf.alter_system import LastWord
from flightmode.postgres.conf.dry_run import AUTO, logical_slots
from flightmode.postgres.datadir.free_space import keep_mb
from flightmode.postgres.settings import Changing, PostgresConfig
from flightmode.postgres.system import files
from flightmode.postgres.system.threads import in_thread

_LAST_BYTES: Final = 64 << 10
_FATAL: Final = re.compile(r"^.*?\b(?:FATAL|PANIC):  (.*)$", re.MULTILINE)
_OF_CLIENTS: Final = re.compile(
    "the database system is|authentication failed|no pg_hba.conf|does not exist|too many clients"
    "|connection slots|terminating|could not (receive|send|connect)|canceling"
)
"""What a login, or a connection that ended, is told; it says nothing of the server."""


_REMARK: Final = "# "


def _with_remark(remark: str, parameters: tuple[tuple[str, str], ...]) -> str:
    lines = (f"{name} = {settings.quoted(text)}\n" for name, text in parameters)
    return "".join([f"{_REMARK}{remark}\n", *lines])


class Reread(Protocol):
    """What flightmode.toml says of this server now."""

    waits: tuple[str, ...]
    """What else had changed there at the last call: only a new agent goes by that."""

    def __call__(self) -> PostgresConfig:
        """Raises ConfigMissing, ConfigInvalid."""


class ConfFile:
    """One node's."""

    def __init__(self, config: PostgresConfig) -> None:
        self.config = config
        self.last_word = LastWord(config)
        self.floors: dict[str, int] = {}
        """What a standby must not be below."""
        self.refused: tuple[str, ...] = ()
        """What PostgreSQL has against the settings that are configured."""
        self.altered: frozenset[str] = frozenset()
        """Settings of ALTER SYSTEM that it would not start with."""
        self._takes = False
        """It runs with those as configured; until that is known the ones of before are written."""
        self._failed: tuple[tuple[str, str], ...] | None = None
        """The parameters with which a start failed."""
        self.last_words = ""
        """Of the server, when its last start failed."""
        self._log_began: int | None = None
        """The length of the server's log before a start that has not come up yet."""
        self.writing = asyncio.Lock()
        """Held while it is read and written: a reload goes beside a job that sets the names."""

    @property
    def path(self) -> Path:
        return self.config.data_dir / settings.CONF

    @property
    def _proven(self) -> Path:
        """Beside the log, and not in the data directory, which is copied to other machines."""
        return self.config.log.with_name("postgres.proven")

    @property
    def _unfit(self) -> Path:
        """What it did not start with, and why: the next agent has to say so too."""
        return self.config.log.with_name("postgres.unfit")

    # ---------------------------------------------------------------- judging

    async def judge(self, *, asked: bool = False) -> None:
        """Take up what is configured, if PostgreSQL runs with it.  Raises PostgresError, OSError.

        A start that failed is the last word, until something else is configured, or a person has
        `asked` for it again.
        """
        await in_thread(self._recall)
        if self._failed == self.config.parameters and not asked:
            return
        self._failed = None
        await in_thread(files.remove, self._unfit)
        text = settings.conf(self.config, Changing(None, ()), settings.SLOT_KEEP_LEAST_MB)
        proven = await in_thread(self._is_proven)
        ask = partial(validate.refusals, self.config, text, text_only=proven)
        self.refused, self.altered = await ask(), frozenset()
        self._takes = not self.refused
        if self.refused and not await ask(altered=False):
            # What is configured is right, and something else wins over it.
            self._takes = True
            self.altered = frozenset(each.partition(":")[0] for each in self.refused)

    def not_taken(self, wrong: tuple[str, ...]) -> SettingsRefused:
        """The error that says so."""
        told = "PostgreSQL rejects the new settings and keeps the previous ones"
        return SettingsRefused(f"{self.config.name}: {told}: {'; '.join(wrong)}")

    # ---------------------------------------------------------------- starts

    def begins(self) -> None:
        """The server is about to be started with this file."""
        log = self.config.log
        self._log_began = log.stat().st_size if log.exists() else 0

    def came_up(self, *, waits: bool) -> None:
        """It answers, so it has run with these parameters, on this machine.

        `waits`: not yet with all that the file says.
        """
        began, self._log_began, self.last_words = self._log_began, None, ""
        if began is None:
            self._recall()
        if self._takes and began is not None:
            self._keep(self.config.parameters)
        elif not waits and not self._proven.exists() and self.path.exists():
            self._keep(settings.parameters_of(self._text()))

    def _keep(self, parameters: tuple[tuple[str, str], ...]) -> None:
        files.write(self.config, self._proven, self._proof_of(parameters))

    def _proof_of(self, parameters: tuple[tuple[str, str], ...]) -> str:
        """With a mark of what ALTER SYSTEM has set."""
        altered = self.config.data_dir / AUTO
        mark = sha256(altered.read_bytes() if altered.exists() else b"").hexdigest()
        return _with_remark(f"ran together with {mark}", parameters)

    def _is_proven(self) -> bool:
        """It has run with all of that."""
        wanted = self._proof_of(self.config.parameters)
        return self._proven.exists() and self._proven.read_text() == wanted

    def ended(self) -> None:
        """It is down.  If its start has failed, the next one goes by the parameters of before."""
        if self._log_began is None:
            return
        words, self._log_began = self._fatal_since(self._log_began), None
        self.last_words, before = words, self._has_run_with()
        if words and before == self.config.parameters:
            # Something else has changed, like a library that is gone: all has to be judged again.
            self._proven.unlink()
        elif words and self._takes and before is not None:
            self._blame(words, before)
            files.write(self.config, self._unfit, _with_remark(words, self.config.parameters))

    def _blame(self, words: str, before: tuple[tuple[str, str], ...]) -> None:
        """What is configured now, and was not before, is why it did not start."""
        self._takes, self._failed = False, self.config.parameters
        changed = ", ".join(sorted({name for name, _ in set(self._failed) ^ set(before)}))
        self.refused = (f"{changed} in flightmode.toml: PostgreSQL failed to start: {words}",)

    def _recall(self) -> None:
        """A start that failed in an earlier life of the agent, if the same is configured still."""
        if self._failed is not None or not self._unfit.exists():
            return
        text, before = self._unfit.read_text(), self._has_run_with()
        if before is not None and settings.parameters_of(text) == self.config.parameters:
            self._blame(text.partition("\n")[0].removeprefix(_REMARK), before)

    def _fatal_since(self, since: int) -> str:
        with self.config.log.open("rb") as log:
            size = log.seek(0, 2)
            log.seek(max(since if since <= size else 0, size - _LAST_BYTES))
            said = _FATAL.findall(log.read().decode(errors="replace"))
        return next((each for each in reversed(said) if not _OF_CLIENTS.search(each)), "")

    def _has_run_with(self) -> tuple[tuple[str, str], ...] | None:
        """None: nothing is known."""
        path = self._proven
        return settings.parameters_of(path.read_text()) if path.exists() else None

    # ---------------------------------------------------------------- writing

    def is_behind(self) -> bool:
        """Whether something else is configured than it says, and nothing is known against that."""
        least_mb = settings.SLOT_KEEP_LEAST_MB
        config = replace(self.config, parameters=self._fitted(self.config.parameters))
        wanted = settings.conf(config, self.changing(), least_mb, self.floors)
        texts = (dict(settings.parameters_of(text)) for text in (wanted, self._text()))
        # This one goes by the room on the disk.
        new, old = ({**each, "max_slot_wal_keep_size": ""} for each in texts)
        return not self.refused and new != old

    def changing(self) -> Changing:
        """What it says now of the part that follows the cluster."""
        return settings.changing_of(self._text(), self.config)

    def write(self, changing: Changing) -> None:
        """With the parameters as configured, or those of before."""
        self.last_word.take(self.altered)
        files.bring_to_present(self.config.data_dir / settings.HBA)
        config = self.config
        if not self._takes and self.path.exists():
            before = self._has_run_with() if self._failed == config.parameters else None
            config = replace(config, parameters=before or settings.parameters_of(self._text()))
        config = replace(config, parameters=self._fitted(config.parameters))
        text = settings.conf(config, changing, keep_mb(config.data_dir), self.floors)
        files.write(config, self.path, text)

    def _fitted(self, parameters: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
        """With what follows from the disk and the data here; a user's own word wins over it."""
        data_dir = self.config.data_dir
        fitted = {
            "recovery_init_sync_method": recovery_sync_method.method(data_dir),
            **dict(parameters),
        }
        if logical_slots(data_dir):
            # Without it the server would not start again.
            fitted["wal_level"] = "logical"
        if fitted.get("wal_level") == "logical":
            # Consumers go on at a standby only with the catalogs that its primary keeps for it.
            fitted.setdefault("hot_standby_feedback", "on")
        return tuple(fitted.items())

    async def rewrite(self, change: Callable[[Changing], Changing]) -> None:
        """Read what it says, and write it anew: nobody else does in between."""
        async with self.writing:
            before = await in_thread(self.changing)
            await in_thread(self.write, change(before))

    def _text(self) -> str:
        return self.path.read_text() if self.path.exists() else ""
