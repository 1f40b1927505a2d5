"""[status_page] of flightmode.toml: a page for customers, in a bucket outside the cluster."""

from typing import Literal

from pydantic import Field

from flightmode.config.section import Location, Section, seconds_field
from flightmode.config.string_patterns import LINE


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
