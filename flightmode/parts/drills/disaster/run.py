"""Runs a disaster drill: builds the copy, checks it, records the result, and removes the copy.

It only reads production's directory.  It asks production about its backups, and stores the
result there.
"""

import time
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from secrets import token_hex
from typing import Any, Final

from flightmode.backups.pgbackrest.ancestry import load_ancestry
from flightmode.backups.pgbackrest.settings import PASSPHRASE, all_secret_names, second_secret_names
from flightmode.config import Config, parse_config
from flightmode.config.derived.derived_values import bootstrap_node_name
from flightmode.config.text.machine_logins import update_machines
from flightmode.errors import (
    ConfigInvalid,
    DisasterDrillFailed,
    DrillCopyNotRemoved,
    FlightmodeError,
    RequestUnfinished,
    RequestWrong,
    StepFailed,
)
from flightmode.errors.base import ErrorCase
from flightmode.model.drills.drill import DrillKind, DrillMeasurements, DrillResultRecord, DrillVerdict
from flightmode.model.hosts.config_referenced_file import NamedFile
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.model.text.format_duration import humanize_duration
from flightmode.operations.backups.list_and_request import require_backups_configured
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.new_machines import resolve_machine
from flightmode.operations.local.progress_events import Caution, News, Provisioned, Report
from flightmode.parts.drills.disaster import claim_and_release_spares, copy_dir
from flightmode.parts.drills.disaster.copy_config import make_copy_name, render_copy_toml
from flightmode.parts.drills.disaster.machine_access_interface import DisasterDrillAccess, ProductionBackups
from flightmode.parts.drills.disaster.provision_steps import add_drill_steps
from flightmode.parts.drills.disaster.spare_checks import find_address_conflicts
from flightmode.parts.drills.disaster.verify_copy import CopyVerification, verify_copy
from flightmode.pki import read_private_text
from flightmode.provision.credentials.read_config_referenced_files import read_named_files
from flightmode.provision.plan_cluster_from_backup import BackupStartPoint
from flightmode.provision.step import RUN_AGAIN
from flightmode.shell_template import sh

_REASON_MAX: Final = 300
_CLOCKS_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class DisasterDrillPlan:
    """A drill that has touched nothing yet."""

    production: ClusterDir
    toml: str
    copy: Config
    secrets: Mapping[str, str] = field(repr=False)
    ca_file: NamedFile | None = None
    second_ca_file: NamedFile | None = None


@dataclass(frozen=True, slots=True)
class DisasterDrillOutcome:
    """What a drill that passed has measured."""

    backups_of: str
    restored_wall_s: float
    """The time of the last restored commit."""
    lost_s: float
    """From that commit to the start of the restore.  An idle database loses nothing in it."""
    phases_s: Mapping[str, float]
    verified: CopyVerification

    @property
    def took_s(self) -> float:
        return sum(self.phases_s.values())


def plan_disaster_drill(
    production: ClusterDir,
    hosts: Sequence[str],
    passphrase: Path | None = None,
    options: Mapping[str, Any] | None = None,
) -> DisasterDrillPlan:
    """Check all that needs no machine.  `hosts` and `options` are as `resolve_machine` takes them.

    Raises NoBackups, RequestWrong, NotASpare, FileMissing, FileUnsafe.
    """
    require_backups_configured(production)
    config = production.config
    provision = config.provision.model_dump(exclude_unset=True)
    spares = [resolve_machine(each, "flightmode drill disaster --help", provision, options) for each in hosts]
    toml = render_copy_toml(config, make_copy_name(time.time(), token_hex(2)), [each["host"] for each in spares])
    toml = update_machines(toml, dict(zip(tomllib.loads(toml)["nodes"], spares, strict=True)))
    try:
        copy = parse_config(toml)
    except ConfigInvalid:
        text = f"--on needs a different IP address and a free SSH port for each machine; found {' '.join(hosts)}"
        raise RequestWrong(text, hint="flightmode drill disaster --help") from None
    claim_and_release_spares.raise_if_problems(find_address_conflicts(config, copy))
    assert config.backup.kind is not None
    home = production.home / "secrets"
    paths = {name: home / name for name in (*all_secret_names(config.backup.kind), *second_secret_names(config.backup))}
    paths |= {} if passphrase is None else {PASSPHRASE: passphrase}
    secrets = {name: read_private_text(at) for name, at in paths.items()}
    named = read_named_files(config, production.path.absolute(), bootstrap_node_name(config))
    ca_files = {each.setting_name: each for each in named}
    return DisasterDrillPlan(
        production, toml, copy, secrets, ca_files.get("backup.ca_file"), ca_files.get("backup.second.ca_file")
    )


@dataclass
class DisasterDrill:
    """One run.  Its fields say how far it got, also if it ends with an error."""

    planned: DisasterDrillPlan
    backup: BackupStartPoint
    keep: bool
    wait_s: float
    access: DisasterDrillAccess
    report: Report
    outcome: DisasterDrillOutcome | None = None
    is_recorded: bool = False
    left: ClusterDir | None = None
    """The copy, for as long as the machines may have a part of it."""
    _restore: ProvisionProgress | None = None

    async def run(self) -> None:
        """Raises NotASpare, DisasterDrillFailed, CopyLeft, and what `provision_copy` raises.

        A cancelled run removes nothing: the user who interrupts it wants it to stop.
        """
        planned, began_s, began_wall_s = self.planned, time.monotonic(), time.time()
        own = await self._fetch_production_backups()
        copy = copy_dir.make_directory(planned.copy.cluster.name, planned.toml)
        try:
            await claim_and_release_spares.check_spares(planned.production, copy, self.access)
            await claim_and_release_spares.check_ca_file(planned.ca_file, copy, self.access)
        except BaseException as failure:
            copy_dir.delete_directory(copy)
            if isinstance(failure, FlightmodeError):
                failure.hint_text = _production_safe_hint(failure)
            raise
        self.left = copy
        try:
            self.outcome = await self._build_and_verify_copy(copy, began_s, own)
        except FlightmodeError as failure:
            failure.message = failure.message.replace(RUN_AGAIN, "")
            # An unsuitable spare says nothing about production, and must not raise its alarm.
            if isinstance(failure, DisasterDrillFailed):
                await self._store_result(began_wall_s, DrillVerdict.FAILED, failure.message)
            else:
                failure.hint_text = _production_safe_hint(failure)
            try:
                await self._remove_copy(copy)
            except DrillCopyNotRemoved as left:
                self.report(Caution(left.message))
            raise
        words = f"restored {self.outcome.backups_of} with at most {self.outcome.lost_s:.0f} s lost"
        await self._store_result(began_wall_s, DrillVerdict.PASSED, words)
        await self._remove_copy(copy)

    async def _fetch_production_backups(self) -> ProductionBackups:
        """Ask about production's backups.  Raises RequestWrong if others are named."""
        own, named = (await self.access.fetch_backup_info(self.planned.production), self.backup.backups_of)
        if own.stanza is not None and named not in (None, own.stanza):
            text = f"production's backups are {own.stanza}, so those of {named} would prove nothing"
            raise RequestWrong(text, hint="flightmode backup list", changed_nothing=True)
        return own

    async def _build_and_verify_copy(
        self, copy: ClusterDir, began_s: float, own: ProductionBackups
    ) -> DisasterDrillOutcome:
        production = self.planned.production.config
        await claim_and_release_spares.claim_machines(copy, self.access)
        checked_s = time.monotonic()
        secrets, ca_file = self.planned.secrets, self.planned.ca_file
        amend = partial(
            add_drill_steps,
            production,
            copy.config,
            secrets,
            self.backup,
            ca_file=ca_file,
            second_ca_file=self.planned.second_ca_file,
        )
        try:
            await self.access.provision_copy(copy, amend, self.wait_s, self._forward_progress)
        except (StepFailed, RequestUnfinished) as failure:
            if failure.case == ErrorCase.RESTORE or isinstance(failure, RequestUnfinished):
                raise DisasterDrillFailed(failure.message) from None
            raise
        whole_s, restore = time.monotonic(), self._restore
        began, _, listed = ("" if restore is None else restore.said).partition("\n")
        listed, _, log = listed.partition("\n\n")
        ancestry = load_ancestry(listed) or ()
        restored_wall_s = ancestry[-1].restored_wall_s if len(ancestry) > 1 else None
        if restore is None or restored_wall_s is None:
            raise DisasterDrillFailed("the copy runs, but nothing shows that it has the backups")
        if ancestry[-1].used_second:
            self.report(Caution(f"This drill proves nothing about the first storage. Its restore said:\n{log.strip()}"))
        _check_restored_backup(own, stanza := ancestry[-2].stanza, ancestry[-1].parent_identifier, restored_wall_s)
        verified = await verify_copy(copy, production.databases, self.access)
        phases_s = {
            "check": checked_s - began_s,
            "install": restore.ended_s - restore.took_s - checked_s,
            "restore": restore.took_s,
            "standby": whole_s - restore.ended_s,
            "commit": time.monotonic() - whole_s,
        }
        lost_s = max(float(began) - restored_wall_s, 0.0)
        return DisasterDrillOutcome(stanza, restored_wall_s, lost_s, phases_s, verified)

    def _forward_progress(self, news: News) -> None:
        """Pass on the steps.  The copy's status would only say that it has no backups."""
        if isinstance(news, ProvisionProgress) and news.case == ErrorCase.RESTORE and news.ended:
            self._restore = news
            self.report(replace(news, said=""))
            if self.left is not None:
                watch = sh(t"flightmode status --config {self.left.path}")
                self.report(f"the standby copies the data next. To watch it: {watch}")
        elif not isinstance(news, Provisioned):
            self.report(news)

    async def _store_result(self, began_wall_s: float, verdict: DrillVerdict, reason: str) -> None:
        result = DrillResultRecord(
            id=self.planned.copy.cluster.name.replace("-", ""),
            kind=DrillKind.DISASTER,
            verdict=verdict,
            reason=" ".join(reason.split())[-_REASON_MAX:],
            began_wall_s=began_wall_s,
            ended_wall_s=time.time(),
            figures=DrillMeasurements(whole_after_s=None if self.outcome is None else self.outcome.took_s),
        )
        try:
            await self.access.store_result(self.planned.production, result)
        except (FlightmodeError, TimeoutError) as failure:
            why = failure.message if isinstance(failure, FlightmodeError) else "no answer in time"
            self.report(Caution(f"Production did not confirm that it has stored the result: {why}"))
        else:
            self.is_recorded = True

    async def _remove_copy(self, copy: ClusterDir) -> None:
        if not self.keep:
            self.report("removing the copy and its data")
            await claim_and_release_spares.remove_copy(copy, self.access, self.report)
            self.left = None


def _check_restored_backup(own: ProductionBackups, stanza: str, identifier: str | None, restored_wall_s: float) -> None:
    """Raise DisasterDrillFailed if the copy has other data than production has stored."""
    if own.stanza not in (None, stanza):
        text = f"the restore chose the backups of {stanza}, but production's are {own.stanza}"
        raise DisasterDrillFailed(f"{text}: name them with --backups-of")
    if own.system_identifier not in (None, identifier):
        text = f"the backups of {stanza} that were restored are those of another cluster with this name"
        raise DisasterDrillFailed(f"{text}: does [backup] name the storage that production uses?")
    if (behind_s := (own.newest_wall_s or 0.0) - restored_wall_s) > _CLOCKS_S:
        text = f"the copy's data is {humanize_duration(behind_s)} older than production's newest backup"
        raise DisasterDrillFailed(f"{text}: does [backup] name the storage that production uses?")


def _production_safe_hint(failure: FlightmodeError) -> str:
    """Replace a hint such as `flightmode provision`, which would act on production."""
    is_ours = failure.hint_text.startswith("flightmode ")
    return "flightmode drill disaster --help" if is_ours else failure.hint_text
