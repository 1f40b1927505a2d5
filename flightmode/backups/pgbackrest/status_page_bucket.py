"""Uploads the status page to its own S3 bucket, which has another key than the backups.  All calls block."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from html import unescape
from math import inf
from pathlib import Path
from typing import Final
from urllib.parse import quote

import structlog

from flightmode.backups.pgbackrest import settings
from flightmode.backups.pgbackrest.s3 import S3Bucket, S3Response, send_request
from flightmode.config.status_page import StatusPage
from flightmode.errors import FileMissing, StatusPageNotPushed
from flightmode.model.monitoring.external_service_probes import InconclusiveProof
from flightmode.model.monitoring.status_page_push_report import KEY, KEY_ID
from flightmode.path_exists import path_exists
from flightmode.shell_template import sh

_log = structlog.get_logger("repository.status_bucket")

_TIMEOUT_S: Final = 15.0
_UNSUPPORTED_STATUSES: Final = (405, 501)
_HEADERS: Final = {"content-type": "text/html; charset=utf-8", "cache-control": "max-age=30"}

ReadSecret = Callable[[Path, str], str]
"""Returns the secret of this name in this directory."""


@dataclass(frozen=True, slots=True)
class StatusBucket:
    """The status page's bucket.  Each request reads the key, so that a missing key is reported as a failed push."""

    place: StatusPage
    secrets_dir: Path
    read_secret: ReadSecret

    def put(self, page: str) -> None:
        """Replace the page.  Raises StatusPageNotPushed, and what `read_access_key` raises."""
        response = self._send_request("PUT", self._build_headers(), page.encode())
        self._check_accepted(response)

    def probe_upload(self) -> InconclusiveProof | None:
        """Begin a multipart upload of the page, and abort it.  Raises the same errors as `put`.

        That needs the same key, path and rights as `put`, and publishes nothing.
        """
        response = self._send_request("POST", self._build_headers(), b"", "uploads=")
        if response.status not in _UNSUPPORTED_STATUSES:
            self._check_accepted(response)
        upload_element = re.search(rb"<UploadId>([ -;=-~]+)</UploadId>", response.body)
        if upload_element is None:
            return InconclusiveProof(f"the storage began no trial upload: HTTP {response.status}")
        upload_id = unescape(upload_element[1].decode())
        abort_response = self._send_request("DELETE", {}, b"", f"uploadId={quote(upload_id, safe='')}")
        if abort_response.status not in (200, 204):
            _log.warning("an empty trial upload stays in the bucket", status=abort_response.status)
        return None

    def age_s(self) -> float | None:
        """Return the page's age by the storage's clock: infinite if there is no page, and None if it is unknown."""
        response = self._send_request("HEAD", {}, b"")
        if response.status == 404:
            return inf
        if response.status != 200:
            return None
        try:
            now = parsedate_to_datetime(response.headers["date"])
            last_modified = parsedate_to_datetime(response.headers["last-modified"])
        except KeyError, ValueError:
            return None
        return (now - last_modified).total_seconds()

    def _build_headers(self) -> dict[str, str]:
        headers = dict(_HEADERS)
        if self.place.public_read:
            headers["x-amz-acl"] = "public-read"
        return headers

    def _send_request(self, method: str, headers: dict[str, str], body: bytes, query: str = "") -> S3Response:
        key_id, key = read_access_key(self.secrets_dir, self.read_secret)
        bucket = S3Bucket(self.place, key_id, key)
        return send_request(bucket, method, self.place.path.lstrip("/"), query, headers, _TIMEOUT_S, body)

    def _check_accepted(self, response: S3Response) -> None:
        if response.status == 0:
            raise StatusPageNotPushed(f"the request to {self.place.endpoint} failed: {response.failure}")
        if response.status != 200:
            reason = f"HTTP {response.status}"
            if error_code := re.search(rb"<Code>(\w{1,60})</Code>", response.body):
                reason += f" ({error_code[1].decode()})"
            raise StatusPageNotPushed(f"the bucket {self.place.bucket} answers {reason}")


def read_access_key(secrets_dir: Path, read_secret: ReadSecret) -> tuple[str, str]:
    """Return the id and the secret of the bucket's key.  Raises FileMissing and FileUnsafe.

    The key of either backup storage is refused, because the witness gets the status page's key too.
    """
    for name in (KEY_ID, KEY):
        path = secrets_dir / name
        if not path_exists(path):
            text = f"{path} is missing: create it with the key of the status page's bucket"
            raise FileMissing(text, hint=sh(t"install -m 600 /dev/null {path}"))
    key_id = read_secret(secrets_dir, KEY_ID)
    key = read_secret(secrets_dir, KEY)
    for value, first_storage_name in ((key_id, settings.KEY_ID), (key, settings.KEY)):
        for name in (first_storage_name, settings.SECOND_FILES[first_storage_name]):
            if path_exists(secrets_dir / name) and read_secret(secrets_dir, name) == value:
                text = "the status page has the key of the backups: create one for its bucket alone"
                raise FileMissing(text, hint=sh(t"sensible-editor {secrets_dir / KEY_ID}"))
    return key_id, key
