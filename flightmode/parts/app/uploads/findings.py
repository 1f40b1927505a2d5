"""Judges the buckets of [uploads].  All calls block.

An alarm is a definite fault with which the application must not get the key.  A doubt is a lesser fault, or a check
that could not be made.  `preflight` says NO-GO for both.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from flightmode.backups.pgbackrest.s3 import S3Bucket
from flightmode.config import Config
from flightmode.config.backup import BackupStorage, BackupStorageKind
from flightmode.config.derived.backup_places import with_second_storage
from flightmode.errors import FileMissing, FileUnsafe, UploadsBucketUnfit
from flightmode.health.finding import Finding, Level, confirm, warn
from flightmode.model.backups.deletion_protection_report import NOTICE_DAYS
from flightmode.model.text.plural import format_count
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.uploads.access import open_bucket
from flightmode.parts.app.uploads.bucket_trial import UseTrial, try_reaching, try_using


@dataclass(frozen=True, slots=True)
class _ForbiddenPlace:
    """A place that the application's key must not reach."""

    content: str
    storage: BackupStorage
    known_file: str = ""


def check_bucket(config: Config, home: Path, *, of_staging: bool = False) -> list[Finding]:
    """Return the findings about production's or the staging site's bucket, or none without [uploads]."""
    if not config.uploads.bucket:
        return []
    try:
        bucket = open_bucket(config, home, of_staging=of_staging)
    except (FileMissing, FileUnsafe) as failure:
        return [replace(_doubt(f"it is unknown whether uploads work: {failure.message}"), remedy=failure.hint_text)]
    name = bucket.place.bucket
    trial = try_using(bucket)
    if trial.failure is None:
        findings = [confirm(f"the application's key can write, read and delete in {name}")]
        # Nobody needs the staging site's files back.
        findings += [] if of_staging else [_judge_versions(name, trial)]
        return findings + [_check_reach(bucket, place) for place in _list_forbidden_places(config, of_staging)]
    if trial.failure.is_definite:
        return [_alarm(f"the application's key can't {trial.failure.action} in {name} ({trial.failure.reason})")]
    return [_doubt(f"it is unknown whether {name} takes uploads, and what its key can reach ({trial.failure.reason})")]


def require_fit_bucket(findings: Sequence[Finding], report: Report, *, may_stop: bool, override: str = "") -> None:
    """Raise UploadsBucketUnfit for the alarms, and warn of the other faults.  `override` ends the error's text."""
    stopping = [finding for finding in findings if may_stop and finding.level == Level.ALARM]
    for finding in findings:
        if finding.level != Level.OK and finding not in stopping:
            report(Caution(f"warning: {finding.what}. Type: {finding.remedy}"))
    if stopping:
        text = f"[uploads]: {'; '.join(finding.what for finding in stopping)}. {override}".rstrip(". ")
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
    for storage in (config.backup, with_second_storage(config.backup)):
        if storage is not None and storage.kind is BackupStorageKind.S3:
            yield _ForbiddenPlace("the backups", storage, f"backup/{config.cluster.name}/backup.info")
    if of_staging:
        yield _ForbiddenPlace("production's uploads", config.uploads.locate_bucket(config.uploads.bucket))


def _check_reach(own: S3Bucket, place: _ForbiddenPlace) -> Finding:
    trial = try_reaching(replace(own, place=place.storage), place.storage.path, place.known_file)
    key = f"the key of {own.place.bucket}"
    target = f"{place.content} in {place.storage.bucket}"
    if trial.allowed_actions:
        return _alarm(f"{key} can reach {target} ({', '.join(trial.allowed_actions)}): limit it to its own bucket")
    if trial.unclear is not None:
        return _doubt(f"it is unknown whether {key} can {trial.unclear.action} {target} ({trial.unclear.reason})")
    return confirm(f"{key} can't reach {target}")


def _alarm(what: str) -> Finding:
    return warn(UploadsBucketUnfit, what, level=Level.ALARM)


def _doubt(what: str) -> Finding:
    return warn(UploadsBucketUnfit, what, level=Level.DOUBT)
