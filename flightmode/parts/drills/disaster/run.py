"""Runs a disaster drill: builds the copy, checks it, records the result, and removes the copy.

It only reads production's directory.  It asks production about its backups, and stores the
result there.
"""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from secrets import token_hex
from typing import Final

from flightmode.config import Config, parse
from flightmode.config.derive import bootstrap_of
from flightmode.errors import (
    ClusterUnclear,
    ConfigInvalid,
    CopyLeft,
    DisasterDrillFailed,
    FlightmodeError,
    RequestUnfinished,
    RequestWrong,
    StepFailed,
    typed,
)
from flightmode.model.drill import Figures, Kind, Result, Verdict
from flightmode.model.duration import duration
from flightmode.model.named_file import FileReader, NamedFile
from flightmode.model.progress import Progress
from flightmode.operations.backups.backup import check_configured
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution, News, Provisioned, Report
from flightmode.parts.drills.disaster import copy_dir, machines
from flightmode.parts.drills.disaster.copy_config import copy_toml, name_of_copy
from flightmode.parts.drills.disaster.port import Access, OwnBackups
from flightmode.parts.drills.disaster.spares import named_wrongly
from flightmode.parts.drills.disaster.steps import RESTORE, with_drill
from flightmode.parts.drills.disaster.verify import Verified, verify
from flightmode.pki import private_text
from flightmode.provision.from_backup import FromBackup
from flightmode.provision.named_files import read_named_files
from flightmode.repository import ancestry_file
from flightmode.repository.settings import PASSPHRASE, all_secrets

_REASON_MAX: Final = 300
_CLOCKS_S: Final = 60.0
_AGAIN: Final = "; run the command again to continue"
"""Ends the message of a failed step.  A drill starts from the beginning instead."""


@dataclass(frozen=True, slots=True)
class Planned:
    """A drill that has touched nothing yet."""

    production: ClusterDir
    toml: str
    copy: Config
    secrets: Mapping[str, str] = field(repr=False)
    ca_file: NamedFile | None = None


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a drill that passed has measured."""

    backups_of: str
    restored_wall_s: float
    """The time of the last restored commit."""
    lost_s: float
    """From that commit to the start of the restore.  An idle database loses nothing in it."""
    phases_s: Mapping[str, float]
    verified: Verified

    @property
    def took_s(self) -> float:
        return sum(self.phases_s.values())


def plan(production: ClusterDir, hosts: Sequence[str], passphrase: Path | None = None) -> Planned:
    """Check all that needs no network.

    Raises NoBackups, RequestWrong, NotASpare, FileMissing, FileUnsafe.
    """
    check_configured(production)
    config = production.config
    toml = copy_toml(config, name_of_copy(time.time(), token_hex(2)), hosts)
    try:
        copy = parse(toml)
    except ConfigInvalid:
        text = f"--on needs a different IP address for each machine; found {' '.join(hosts)}"
        raise RequestWrong(text, hint="flightmode drill disaster --help") from None
    machines.refuse(named_wrongly(config, copy))
    assert config.backup.kind is not None
    home = production.path.absolute().parent / "secrets"
    paths = {name: home / name for name in all_secrets(config.backup.kind)}
    paths |= {} if passphrase is None else {PASSPHRASE: passphrase}
    secrets = {name: private_text(at) for name, at in paths.items()}
    named = read_named_files(config, production.path.absolute(), bootstrap_of(config))
    ca_file = next((each for each in named if each.reader is FileReader.BACKUPS), None)
    return Planned(production, toml, copy, secrets, ca_file)


@dataclass
class Drill:
    """One run.  Its fields say how far it got, also if it ends with an error."""

    planned: Planned
    backup: FromBackup
    keep: bool
    wait_s: float
    access: Access
    report: Report
    outcome: Outcome | None = None
    is_recorded: bool = False
    left: ClusterDir | None = None
    """The copy, for as long as the machines may have a part of it."""
    _restore: Progress | None = None

    async def run(self) -> None:
        """Raises NotASpare, DisasterDrillFailed, CopyLeft, and what `provision` raises.

        A cancelled run removes nothing: the user who interrupts it wants it to stop.
        """
        planned, began_s, began_wall_s = self.planned, time.monotonic(), time.time()
        own = await self._own_backups()
        copy = copy_dir.make_directory(planned.copy.cluster.name, planned.toml)
        try:
            await machines.check_spares(planned.production, copy, self.access)
            await machines.check_ca_file(planned.ca_file, copy, self.access)
        except BaseException as failure:
            copy_dir.delete_directory(copy)
            if isinstance(failure, FlightmodeError):
                failure.hint_text = _own_hint(failure)
            raise
        self.left = copy
        try:
            self.outcome = await self._build(copy, began_s, own)
        except FlightmodeError as failure:
            failure.message = failure.message.replace(_AGAIN, "")
            # An unsuitable spare says nothing about production, and must not raise its alarm.
            if isinstance(failure, DisasterDrillFailed):
                await self._record(began_wall_s, Verdict.FAILED, failure.message)
            else:
                failure.hint_text = _own_hint(failure)
            try:
                await self._remove(copy)
            except CopyLeft as left:
                self.report(Caution(left.message))
            raise
        words = f"restored {self.outcome.backups_of} with at most {self.outcome.lost_s:.0f} s lost"
        await self._record(began_wall_s, Verdict.PASSED, words)
        await self._remove(copy)

    async def _own_backups(self) -> OwnBackups:
        """Ask about production's backups.  Raises RequestWrong if others are named."""
        own, named = await self.access.backups(self.planned.production), self.backup.backups_of
        if own.stanza is not None and named not in (None, own.stanza):
            text = f"production's backups are {own.stanza}, so those of {named} would prove nothing"
            raise RequestWrong(f"{text}. Nothing was changed", hint="flightmode backup list")
        return own

    async def _build(self, copy: ClusterDir, began_s: float, own: OwnBackups) -> Outcome:
        production = self.planned.production.config
        await machines.claim(copy, self.access)
        checked_s = time.monotonic()
        secrets, ca_file = self.planned.secrets, self.planned.ca_file
        amend = partial(with_drill, production, copy.config, secrets, self.backup, ca_file=ca_file)
        try:
            await self.access.provision(copy, amend, self.wait_s, self._hear)
        except (StepFailed, RequestUnfinished) as failure:
            is_of_data = RESTORE in failure.message or isinstance(failure, RequestUnfinished)
            if is_of_data and ClusterUnclear.code not in failure.message:
                raise DisasterDrillFailed(failure.message) from None
            raise
        whole_s, restore = time.monotonic(), self._restore
        began, _, listed = ("" if restore is None else restore.said).partition("\n")
        ancestry = ancestry_file.load(listed) or ()
        restored_wall_s = ancestry[-1].restored_wall_s if len(ancestry) > 1 else None
        if restore is None or restored_wall_s is None:
            raise DisasterDrillFailed("the copy runs, but nothing shows that it has the backups")
        _check_source(own, stanza := ancestry[-2].stanza, restored_wall_s)
        verified = await verify(copy, production.databases, self.access)
        phases_s = {
            "check": checked_s - began_s,
            "install": restore.ended_s - restore.took_s - checked_s,
            "restore": restore.took_s,
            "standby": whole_s - restore.ended_s,
            "commit": time.monotonic() - whole_s,
        }
        lost_s = max(float(began) - restored_wall_s, 0.0)
        return Outcome(stanza, restored_wall_s, lost_s, phases_s, verified)

    def _hear(self, news: News) -> None:
        """Pass on the steps.  The copy's status would only say that it has no backups."""
        if isinstance(news, Progress) and news.title == RESTORE and news.ended:
            self._restore = news
            self.report(replace(news, said=""))
            if self.left is not None:
                watch = f"flightmode status --config {typed(self.left.path)}"
                self.report(f"the standby copies the data next. To watch it: {watch}")
        elif not isinstance(news, Provisioned):
            self.report(news)

    async def _record(self, began_wall_s: float, verdict: Verdict, reason: str) -> None:
        result = Result(
            id=self.planned.copy.cluster.name.replace("-", ""),
            kind=Kind.DISASTER,
            verdict=verdict,
            reason=" ".join(reason.split())[-_REASON_MAX:],
            began_wall_s=began_wall_s,
            ended_wall_s=time.time(),
            figures=Figures(whole_after_s=None if self.outcome is None else self.outcome.took_s),
        )
        try:
            await self.access.store(self.planned.production, result)
        except (FlightmodeError, TimeoutError) as failure:
            why = failure.message if isinstance(failure, FlightmodeError) else "no answer in time"
            self.report(Caution(f"Production did not confirm that it has stored the result: {why}"))
        else:
            self.is_recorded = True

    async def _remove(self, copy: ClusterDir) -> None:
        if not self.keep:
            self.report("removing the copy and its data")
            await machines.remove(copy, self.access, self.report)
            self.left = None


def _check_source(own: OwnBackups, stanza: str, restored_wall_s: float) -> None:
    """Raise DisasterDrillFailed if the copy has other data than production has stored."""
    if own.stanza not in (None, stanza):
        text = f"the restore chose the backups of {stanza}, but production's are {own.stanza}"
        raise DisasterDrillFailed(f"{text}: name them with --backups-of")
    if (behind_s := (own.newest_wall_s or 0.0) - restored_wall_s) > _CLOCKS_S:
        text = f"the copy's data is {duration(behind_s)} older than production's newest backup"
        raise DisasterDrillFailed(f"{text}: does [backup] name the storage that production uses?")


def _own_hint(failure: FlightmodeError) -> str:
    """Replace a hint such as `flightmode provision`, which would act on production."""
    is_ours = failure.hint_text.startswith("flightmode ")
    return "flightmode drill disaster --help" if is_ours else failure.hint_text
