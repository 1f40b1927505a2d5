"""[uploads] of flightmode.toml: the bucket for the files that the application stores."""

from typing import Literal

from pydantic import Field

from flightmode.config.backup import BackupStorage, BackupStorageKind
from flightmode.config.section import Section
from flightmode.config.string_patterns import LINE


class Uploads(Section):
    """An S3 bucket for your application's files. The application gets its address and its key as `AWS_` variables.

    The key is in the secrets `uploads-key-id` and `uploads-key`. `provision` and `preflight` check that it works, that
    it can't reach the backups, and that the bucket keeps old versions.
    """

    bucket: str = Field(default="", pattern=LINE, description="The bucket. It must exist. Default: none.")
    endpoint: str = Field(
        default="",
        pattern=LINE,
        description="The host name of the storage, as in [backup]. Its certificate must be from a public authority.",
    )
    region: str = Field(default="us-east-1", min_length=1, pattern=LINE, description="The region.")
    uri_style: Literal["path", "host"] = Field(
        default="path", description="Whether the bucket name goes in the path or in the host name."
    )
    staging_bucket: str = Field(
        default="",
        pattern=LINE,
        description="With [app.staging]: the site's own bucket, at the same endpoint. Its key is in the secrets "
        "`uploads-staging-key-id` and `uploads-staging-key`.",
    )

    def locate_bucket(self, bucket: str) -> BackupStorage:
        """Return the address of one of the two buckets, in the form that the S3 client takes."""
        address = self.model_dump(include={"endpoint", "region", "uri_style"})
        return BackupStorage.model_construct(kind=BackupStorageKind.S3, bucket=bucket, path="/", **address)
