"""Asks an S3 bucket whether it keeps old versions, which pgBackRest can't ask.

The request is signed as in the AWS reference, "Signature Version 4 for API requests".
"""

import hashlib
import hmac
import re
import ssl
import urllib.error
import urllib.request
from datetime import UTC, datetime
from http.client import HTTPException
from typing import Final
from urllib.parse import quote

from flightmode.repository.settings import KEY, KEY_ID, ArchiveConfig

_QUERY: Final = "versioning="
_NO_BODY: Final = hashlib.sha256(b"").hexdigest()
_STATUS: Final = re.compile(rb"<Status>(\w+)</Status>")


def keeps_versions(config: ArchiveConfig, within_s: float) -> bool | None:
    """Whether versioning is on.  None if the key may not ask, or the storage doesn't answer."""
    request = _question(config, datetime.now(UTC))
    ca_file = config.place.ca_file
    trusted = ssl.create_default_context(cafile=None if ca_file is None else str(ca_file))
    try:
        with urllib.request.urlopen(request, timeout=within_s, context=trusted) as answer:
            status = _STATUS.search(answer.read())
    except (OSError, HTTPException):
        return None
    return status is not None and status[1] == b"Enabled"


def _question(config: ArchiveConfig, now: datetime) -> urllib.request.Request:
    """Build the signed request `GET /?versioning` for the bucket."""
    place = config.place
    bucket = quote(place.bucket, safe="")
    in_path = place.uri_style == "path"
    host = place.endpoint if in_path else f"{bucket}.{place.endpoint}"
    path = f"/{bucket}" if in_path else "/"
    moment = f"{now:%Y%m%dT%H%M%SZ}"
    headers = {"host": host, "x-amz-content-sha256": _NO_BODY, "x-amz-date": moment}
    names = ";".join(headers)
    lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
    asked = "\n".join(("GET", path, _QUERY, lines, names, _NO_BODY))
    scope = f"{now:%Y%m%d}/{place.region}/s3/aws4_request"
    digest = hashlib.sha256(asked.encode()).hexdigest()
    key = f"AWS4{config.secrets[KEY]}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    text = f"AWS4-HMAC-SHA256\n{moment}\n{scope}\n{digest}"
    proof = hmac.new(key, text.encode(), "sha256").hexdigest()
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={config.secrets[KEY_ID]}/{scope}, "
        f"SignedHeaders={names}, Signature={proof}"
    )
    return urllib.request.Request(f"https://{host}{path}?{_QUERY}", headers=headers)
