"""Reads the keys of [uploads], and builds the variables with which the application reaches its bucket."""

from pathlib import Path

from flightmode.backups.pgbackrest import settings
from flightmode.backups.pgbackrest.s3 import S3Bucket
from flightmode.config import Config
from flightmode.errors import FileMissing
from flightmode.model.app.uploads import KEY_FILES, STAGING_KEY_FILES, VARIABLES
from flightmode.model.monitoring import status_page_push_report
from flightmode.path_exists import path_exists
from flightmode.pki.passwords import read_secret
from flightmode.shell_template import sh


def open_bucket(config: Config, home: Path, *, of_staging: bool = False) -> S3Bucket:
    """Return production's or the staging site's bucket, with its key.

    Raises FileUnsafe, or FileMissing if the bucket has no key of its own.
    """
    bucket = config.uploads.staging_bucket if of_staging else config.uploads.bucket
    names = STAGING_KEY_FILES if of_staging else KEY_FILES
    secrets_dir = home / "secrets"
    for path in (secrets_dir / name for name in names):
        if not path_exists(path):
            text = f"{path} is missing: create it with the key of the bucket {bucket}"
            raise FileMissing(text, hint=sh(t"install -m 600 /dev/null {path}"))
    key_id, key = (read_secret(secrets_dir, name) for name in names)
    other_names = [settings.KEY, settings.SECOND_FILES[settings.KEY], status_page_push_report.KEY]
    other_names += [KEY_FILES[1]] if of_staging else []
    for other_name in other_names:
        if path_exists(secrets_dir / other_name) and read_secret(secrets_dir, other_name) == key:
            path = secrets_dir / names[1]
            text = f"{path} has the same key as {other_name}: create one for the bucket {bucket} alone"
            raise FileMissing(text, hint=sh(t"sensible-editor {path}"))
    return S3Bucket(config.uploads.locate_bucket(bucket), key_id, key)


def build_upload_variables(config: Config, home: Path, *, of_staging: bool = False) -> dict[str, str]:
    """Return the application's variables, or none without [uploads].  Raises like `open_bucket`."""
    if not config.uploads.bucket:
        return {}
    bucket = open_bucket(config, home, of_staging=of_staging)
    values = {
        "key_id": bucket.key_id,
        "key": bucket.key,
        "bucket": bucket.place.bucket,
        "endpoint": bucket.place.endpoint,
        "region": bucket.place.region,
        "addressing_style": "path" if bucket.place.uri_style == "path" else "virtual",
    }
    return {name: template.format_map(values) for name, template in VARIABLES.items()}
