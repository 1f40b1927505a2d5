"""The kinds of storage for backups."""

from enum import StrEnum


class BackupStorageKind(StrEnum):
    """Where backups can be kept."""

    S3 = "s3"
    DIRECTORY = "directory"
    SFTP = "sftp"
