"""The names of the secrets and variables of [uploads]."""

from typing import Final

KEY_FILES: Final = ("uploads-key-id", "uploads-key")
STAGING_KEY_FILES: Final = ("uploads-staging-key-id", "uploads-staging-key")
KEY_VARIABLES: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
BUCKET_VARIABLE: Final = "AWS_STORAGE_BUCKET_NAME"
VARIABLES: Final = {
    # boto3 reads these by itself.
    "AWS_ACCESS_KEY_ID": "{key_id}",
    "AWS_SECRET_ACCESS_KEY": "{key}",
    "AWS_ENDPOINT_URL_S3": "https://{endpoint}",
    "AWS_DEFAULT_REGION": "{region}",
    # Some providers refuse boto3's default checksum format, or store it as a part of the file.
    "AWS_REQUEST_CHECKSUM_CALCULATION": "when_required",
    "AWS_RESPONSE_CHECKSUM_VALIDATION": "when_required",
    # These are the names of django-storages' settings, which projects commonly fill from such variables.
    BUCKET_VARIABLE: "{bucket}",
    "AWS_S3_ENDPOINT_URL": "https://{endpoint}",
    "AWS_S3_REGION_NAME": "{region}",
    "AWS_S3_ADDRESSING_STYLE": "{addressing_style}",
}
"""The application's variables, each with the template of its value."""
