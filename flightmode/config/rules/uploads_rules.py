"""The rules for [uploads]."""

from collections.abc import Iterator

from flightmode.config.backup import Backup, find_backup_mistakes
from flightmode.config.problem import ConfigProblem
from flightmode.config.schema import Config
from flightmode.config.uploads import Uploads
from flightmode.model.app.uploads import VARIABLES


def list_upload_variables(config: Config) -> tuple[str, ...]:
    """Return the names of the variables that [uploads] sets.  The user can't set them too."""
    return tuple(VARIABLES) if config.uploads.bucket else ()


def find_uploads_problems(config: Config) -> Iterator[ConfigProblem]:
    """Check that the table is complete, and that each of its buckets serves nothing else."""
    uploads = config.uploads
    if uploads == Uploads():
        return
    if not config.app.command:
        yield ConfigProblem("uploads", "has no effect without [app]: add that, or remove this table")
    for key, text in _find_address_mistakes(uploads, uploads.bucket):
        yield ConfigProblem(f"uploads.{key}", text)
    if uploads.staging_bucket:
        mistakes = _find_address_mistakes(uploads, uploads.staging_bucket)
        yield from (ConfigProblem("uploads.staging_bucket", text) for key, text in mistakes if key == "bucket")
    elif config.app.staging.domain:
        yield ConfigProblem("uploads.staging_bucket", "missing: the staging site needs a bucket of its own")
    yield from _find_shared_buckets(config)


def _find_address_mistakes(uploads: Uploads, bucket: str) -> Iterator[tuple[str, str]]:
    """Apply the rules of [backup], without their last sentence about `path`, which [uploads] lacks."""
    for key, text in find_backup_mistakes(Backup.model_construct(**dict(uploads.locate_bucket(bucket)))):
        yield key, text.replace('kind = "s3"', "[uploads]").partition(". A ")[0]


def _find_shared_buckets(config: Config) -> Iterator[ConfigProblem]:
    """Only the names are compared, because one storage can have several endpoints."""
    users = {storage.bucket: "the backups" for storage in (config.backup, config.backup.second) if storage}
    users[config.status_page.bucket] = "the status page, which is public"
    for key, bucket in (("bucket", config.uploads.bucket), ("staging_bucket", config.uploads.staging_bucket)):
        if bucket and bucket in users:
            yield ConfigProblem(f"uploads.{key}", f"is the bucket of {users[bucket]}: create another one")
        users[bucket] = "production's uploads"
