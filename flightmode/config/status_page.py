"""[status_page] of flightmode.toml: a page for customers, in a bucket outside the cluster."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Literal

from pydantic import Field

from flightmode.config.backup import Backup, find_backup_mistakes
from flightmode.config.backup_storage import BackupStorageKind
from flightmode.config.patterns import LINE
from flightmode.config.problem import ConfigProblem
from flightmode.config.section import Location, Section, seconds_field

if TYPE_CHECKING:
    from flightmode.config.schema import Config


class StatusPage(Section):
    """A public page for your customers, which the nodes push to an S3 bucket.

    Its key is in the secrets `status-key-id` and `status-key`. Use neither the bucket nor the key
    of the backups.
    """

    title: str = Field(
        default="Service status",
        min_length=1,
        max_length=100,
        pattern=LINE,
        description="The page's heading, like the name of your product.",
    )
    bucket: str = Field(default="", pattern=LINE, description="The bucket. It must exist. Default: no page.")
    endpoint: str = Field(default="", pattern=LINE, description="The host name of the storage, as in [backup].")
    region: str = Field(default="us-east-1", min_length=1, pattern=LINE, description="The region.")
    uri_style: Literal["path", "host"] = Field(
        default="path", description="Whether the bucket name goes in the path or in the host name."
    )
    ca_file: Location | None = Field(default=None, description="The CA certificate, if the storage uses a private CA.")
    path: str = Field(default="/index.html", pattern=LINE, description="The page's file in the bucket.")
    public_read: bool = Field(
        default=False, description="Give the file the ACL `public-read`, for a bucket that is not public itself."
    )
    every_s: float = seconds_field(120.0, 60, 3600, "How often the page is pushed while nothing changes.")


def status_page_problems(config: "Config") -> Iterator[ConfigProblem]:
    """Check that the bucket is complete, and is not that of the backups."""
    page = config.status_page
    if not page.bucket and not page.endpoint:
        return
    place = page.model_dump(include={"bucket", "endpoint", "region", "path"})
    for key, text in find_backup_mistakes(Backup.model_construct(kind=BackupStorageKind.S3, **place)):
        yield ConfigProblem(f"status_page.{key}", text.replace('kind = "s3"', "the page"))
    if page.path.endswith("/"):
        yield ConfigProblem("status_page.path", f'found "{page.path}", must name a file')
    if page.bucket and page.bucket == config.backup.bucket:
        text = "is the bucket of the backups, which must never be public: create another one"
        yield ConfigProblem("status_page.bucket", text)
