"""Sends requests to an S3 bucket.

Each request is signed as in the AWS reference, "Signature Version 4 for API requests".
"""

import hashlib
import hmac
import os
import urllib.error
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from http.client import HTTPException
from typing import IO, Final
from urllib.parse import quote

from flightmode.config.backup import Backup
from flightmode.config.status_page import StatusPage
from flightmode.repository.pgbackrest_settings import KEY, KEY_ID, ArchiveConfig
from flightmode.trusted_authorities import load_trusted_authorities

_REFUSAL_BYTES: Final = 4096


@dataclass(frozen=True, slots=True)
class S3Bucket:
    """A bucket, and the key that signs requests to it."""

    place: Backup | StatusPage
    key_id: str = field(repr=False)
    key: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class S3Response:
    """What the storage has answered."""

    status: int
    """0: there is no answer, and the request may not have left this machine."""
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    """Those of a success, with names in lower case."""
    failure: str = ""
    """Why there is no answer."""

    @property
    def version_id(self) -> str | None:
        return self.headers.get("x-amz-version-id")


def backup_bucket(config: ArchiveConfig) -> S3Bucket:
    """Return the bucket of the backups."""
    return S3Bucket(config.place, config.secrets[KEY_ID], config.secrets[KEY])


def hash_body(body: bytes | IO[bytes], algorithm: str) -> bytes:
    """Return the digest of a request's body.  A file is left at its start."""
    digest = hashlib.new(algorithm, body if isinstance(body, bytes) else b"", usedforsecurity=False)
    if not isinstance(body, bytes):
        body.seek(0)
        while piece := body.read(1 << 20):
            digest.update(piece)
        body.seek(0)
    return digest.digest()


def send_request(
    bucket: S3Bucket,
    method: str,
    name: str,
    query: str,
    headers: Mapping[str, str],
    within_s: float,
    body: bytes | IO[bytes] = b"",
) -> S3Response:
    """Send one signed request.  A failure is an answer too."""
    request = _build_signed_request(bucket, method, name, query, headers, body)
    ca_file = bucket.place.ca_file
    try:
        # Accept the same private CAs as pgBackRest.
        trusted = load_trusted_authorities(ca_file, is_lenient=True)
    except OSError as failure:
        return S3Response(0, failure=f"the `ca_file` {ca_file} can't be loaded: {failure.strerror}")
    try:
        try:
            answer = urllib.request.urlopen(request, timeout=within_s, context=trusted)
        except urllib.error.HTTPError as refusal:
            with refusal:
                return S3Response(refusal.code, refusal.read(_REFUSAL_BYTES))
        with answer:
            told = {name.lower(): value for name, value in answer.headers.items()}
            return S3Response(answer.status, answer.read(), told)
    except (OSError, HTTPException) as failure:
        return S3Response(0, failure=str(getattr(failure, "reason", failure)))


def _build_signed_request(
    signer: S3Bucket, method: str, name: str, query: str, more: Mapping[str, str], body: bytes | IO[bytes]
) -> urllib.request.Request:
    """Build a request for the file `name`, or for the bucket if that is empty."""
    now = datetime.now(UTC)
    place, content = signer.place, hash_body(body, "sha256").hex()
    bucket = quote(place.bucket, safe="")
    in_path = place.uri_style == "path"
    host = place.endpoint if in_path else f"{bucket}.{place.endpoint}"
    path = "/" + "/".join(filter(None, (bucket if in_path else "", quote(name))))
    moment = f"{now:%Y%m%dT%H%M%SZ}"
    headers = {"host": host, "x-amz-content-sha256": content, "x-amz-date": moment}
    headers = dict(sorted({**headers, **more}.items()))
    names = ";".join(headers)
    lines = "".join(f"{header}:{value}\n" for header, value in headers.items())
    asked = "\n".join((method, path, query, lines, names, content))
    scope = f"{now:%Y%m%d}/{place.region}/s3/aws4_request"
    digest = hashlib.sha256(asked.encode()).hexdigest()
    key = f"AWS4{signer.key}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    text = f"AWS4-HMAC-SHA256\n{moment}\n{scope}\n{digest}"
    proof = hmac.new(key, text.encode(), "sha256").hexdigest()
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={signer.key_id}/{scope}, SignedHeaders={names}, Signature={proof}"
    )
    if not isinstance(body, bytes):
        headers["content-length"] = str(os.fstat(body.fileno()).st_size)
    url = f"https://{host}{path}?{query}".removesuffix("?")
    return urllib.request.Request(url, body or None, headers=headers, method=method)
