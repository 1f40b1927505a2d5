"""The names of the secrets and variables of [uploads]."""

from typing import Final

KEY_FILES: Final = ("uploads-key-id", "uploads-key")
STAGING_KEY_FILES: Final = ("uploads-staging-key-id", "uploads-staging-key")
KEY_VARIABLES: Final = ("AWS_S3_ACCESS_KEY_ID", "AWS_S3_SECRET_ACCESS_KEY")
BUCKET_VARIABLE: Final = "AWS_STORAGE_BUCKET_NAME"
VARIABLES: Final = {
    # These are the names of django-storages' settings, which projects commonly fill from such variables.
    KEY_VARIABLES[0]: "{key_id}",
    KEY_VARIABLES[1]: "{key}",
    BUCKET_VARIABLE: "{bucket}",
    "AWS_S3_ENDPOINT_URL": "https://{endpoint}",
    "AWS_S3_REGION_NAME": "{region}",
    "AWS_S3_ADDRESSING_STYLE": "{addressing_style}",
    # Some providers refuse boto3's default checksum format, or store it as a part of the file.
    "AWS_REQUEST_CHECKSUM_CALCULATION": "when_required",
    "AWS_RESPONSE_CHECKSUM_VALIDATION": "when_required",
}
"""The application's variables, each with the template of its value.

boto3's own names for a key, a region and an endpoint stay the user's.  All clients read those, such as one for mail.
"""
