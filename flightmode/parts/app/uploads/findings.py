"""Judges the buckets of [uploads].  All calls block.

An alarm is a definite fault with which the application must not get the key.  A doubt is a lesser fault, or a check
that could not be made.  `preflight` says NO-GO for both.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from flightmode.backups.pgbackrest.s3 import S3Bucket
from flightmode.backups.pgbackrest.settings import KEY, KEY_ID, SECOND_FILES
from flightmode.config import Config
from flightmode.config.backup import BackupStorage, BackupStorageKind
from flightmode.config.derived.backup_places import with_second_storage
from flightmode.errors import FileMissing, FileUnsafe, UploadsBucketUnfit
from flightmode.health.finding import Finding, Level, confirm, warn
from flightmode.model.app.uploads import KEY_FILES, STAGING_KEY_FILES
from flightmode.model.backups.deletion_protection_report import NOTICE_DAYS
from flightmode.model.text.plural import format_count
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.uploads.access import open_bucket
from flightmode.parts.app.uploads.bucket_trial import UseTrial, try_reaching, try_using
from flightmode.path_exists import path_exists
from flightmode.pki.passwords import read_secret


@dataclass(frozen=True, slots=True)
class _ForbiddenPlace:
    """A place that the application's key must not reach."""

    content: str
    storage: BackupStorage
    key_files: tuple[str, str]
    """The secrets with the ID and the key of its rightful user."""
    may_be_public: bool = False


def check_bucket(config: Config, home: Path, *, of_staging: bool = False) -> list[Finding]:
    """Return the findings about production's or the staging site's bucket, or none without [uploads]."""
    if not config.uploads.bucket:
        return []
    try:
        bucket = open_bucket(config, home, of_staging=of_staging)
    except (FileMissing, FileUnsafe) as failure:
        return [replace(_doubt(f"it is unknown whether uploads work: {failure.message}"), remedy=failure.hint_text)]
    name = bucket.place.bucket
    whose = "the staging site's" if of_staging else "the application's"
    trial = try_using(bucket)
    if trial.failure is None:
        findings = [confirm(f"{whose} key can write, list, read and delete in {name}")]
        # Nobody needs the staging site's files back.
        findings += [] if of_staging else [_judge_versions(name, trial)]
        return findings + [_check_reach(bucket, place, home) for place in _list_forbidden_places(config, of_staging)]
    if trial.failure.is_definite:
        return [_alarm(f"{whose} key can't {trial.failure.action} in {name} ({trial.failure.reason})")]
    return [_doubt(f"it is unknown whether {name} takes uploads, and what its key can reach ({trial.failure.reason})")]


def check_both_buckets(config: Config, home: Path) -> list[Finding]:
    """Return the findings for `preflight`.  A staging site whose key is not saved yet can't have been given one."""
    findings = check_bucket(config, home)
    key_files = [home / "secrets" / name for name in STAGING_KEY_FILES]
    if config.uploads.staging_bucket and all(map(path_exists, key_files)):
        findings += check_bucket(config, home, of_staging=True)
    return findings


def require_fit_bucket(findings: Sequence[Finding], report: Report, *, may_stop: bool, ending: str = "") -> None:
    """Raise UploadsBucketUnfit for the alarms, and warn of the other faults.  `ending` is added to the error's text."""
    stopping = [finding for finding in findings if may_stop and finding.level == Level.ALARM]
    for finding in findings:
        if finding.level != Level.OK and finding not in stopping:
            report(Caution(f"warning: {finding.what}. Type: {finding.remedy}"))
    if stopping:
        text = f"[uploads]: {'; '.join(finding.what for finding in stopping)}. {ending}".rstrip(". ")
        raise UploadsBucketUnfit(text, changed_nothing=True)


def _judge_versions(name: str, trial: UseTrial) -> Finding:
    if trial.keeps_versions is None:
        return _doubt(f"it is unknown whether {name} keeps old versions: let the key read them (s3:GetObjectVersion)")
    if not trial.keeps_versions:
        return _doubt(f"{name} keeps no old versions, so a deleted upload is gone for good: turn on its versioning")
    if trial.expires_versions_early:
        notice = format_count(NOTICE_DAYS, "day")
        return _doubt(f"a lifecycle rule of {name} deletes old versions in less than {notice}: lengthen it")
    return confirm(f"{name} keeps the old version of a deleted file")


def _list_forbidden_places(config: Config, of_staging: bool) -> Iterator[_ForbiddenPlace]:
    second_key_files = (SECOND_FILES[KEY_ID], SECOND_FILES[KEY])
    for storage, key_files in ((config.backup, (KEY_ID, KEY)), (with_second_storage(config.backup), second_key_files)):
        if storage is not None and storage.kind is BackupStorageKind.S3:
            yield _ForbiddenPlace("the backups", storage, key_files)
    if of_staging:
        production = config.uploads.locate_bucket(config.uploads.bucket)
        yield _ForbiddenPlace("production's uploads", production, KEY_FILES, may_be_public=True)


def _check_reach(own: S3Bucket, place: _ForbiddenPlace, home: Path) -> Finding:
    key = f"the key of {own.place.bucket}"
    target = f"{place.content} in {place.storage.bucket}"
    try:
        foreign = S3Bucket(place.storage, *(read_secret(home / "secrets", name) for name in place.key_files))
    except (FileMissing, FileUnsafe) as failure:
        return _doubt(f"it is unknown whether {key} can reach {target}: {failure.message}")
    trial = try_reaching(own, foreign, place.storage.path, may_be_public=place.may_be_public)
    if trial.allowed_actions:
        return _alarm(f"{key} can reach {target} ({', '.join(trial.allowed_actions)}): limit it to its own bucket")
    if trial.unclear is not None:
        return _doubt(f"it is unknown whether {key} can {trial.unclear.action} {target} ({trial.unclear.reason})")
    return confirm(f"{key} can't reach {target}")


def _alarm(what: str) -> Finding:
    return warn(UploadsBucketUnfit, what, level=Level.ALARM)


def _doubt(what: str) -> Finding:
    return warn(UploadsBucketUnfit, what, level=Level.DOUBT)
