"""Sends signed requests to an S3 bucket, and uses them to test how well the bucket protects the backups.

Requests are signed as in the AWS reference, "Signature Version 4 for API requests".  They are retried, because
providers answer some requests with 5xx or 429 on an ordinary day, and expect their clients to try again.
All calls block.
"""

import hashlib
import hmac
import os
import random
import re
import ssl
import time
import urllib.error
import urllib.request
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from html import unescape
from http.client import HTTPException
from typing import IO, Final
from urllib.parse import quote

from flightmode.backups.pgbackrest.settings import KEY, KEY_ID, ArchiveConfig
from flightmode.config.backup import Backup, BackupStorage
from flightmode.config.status_page import StatusPage
from flightmode.model.backups.deletion_protection_report import NOTICE_DAYS, ObjectLock, StorageProtection
from flightmode.trusted_authorities import load_trusted_authorities

# Requests

_MAX_ERROR_BODY_BYTES: Final = 4096
_MAX_PAUSES_S: Final = (0.5, 1.0, 2.0, 4.0)
"""The longest pause before each retry.  It is shortened at random, so that the nodes don't retry together."""
_MIN_RETRY_SHARE: Final = 0.25
"""The share of the timeout that must be left for a retry."""
_BROKEN_CONNECTION: Final = (ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError, HTTPException)
_INTERRUPTED_UPLOAD: Final = (
    b"<Code>RequestTimeout<",
    b"<Code>IncompleteBody<",
    b"<Code>ClientDisconnect<",
    b"The request body was too small",
)
"""A response 400 with one of these says that the upload stalled or was cut off.  The third is Cloudflare's,
and the last is Backblaze's, which has no code of its own."""


@dataclass(frozen=True, slots=True)
class S3Bucket:
    """A bucket, and the key that signs requests to it.  With an empty `key_id`, they are anonymous."""

    place: BackupStorage | StatusPage
    key_id: str = field(repr=False)
    key: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class S3Response:
    """The storage's response to a request, or the reason why there is none."""

    status: int
    """0 means that there is no response, and the request may not have left this machine."""
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    """Their names are in lower case."""
    failure: str = ""
    """Why there is no response."""
    is_connection_broken: bool = False

    @property
    def is_temporary(self) -> bool:
        """Whether the request has failed in such a way that it may succeed soon."""
        if self.status == 400:
            return any(text in self.body for text in _INTERRUPTED_UPLOAD)
        # 501 means that the storage does not implement the call.
        is_server_error = self.status >= 500 and self.status != 501
        return self.is_connection_broken or self.status in (408, 429) or is_server_error

    @property
    def version_id(self) -> str | None:
        return self.headers.get("x-amz-version-id") if self.status in (200, 204) else None


def backup_bucket(config: ArchiveConfig) -> S3Bucket:
    """Return the bucket of the backups."""
    return S3Bucket(config.place, config.secrets[KEY_ID], config.secrets[KEY])


def send_request(
    bucket: S3Bucket,
    method: str,
    name: str,
    query: str,
    headers: Mapping[str, str],
    within_s: float,
    body: bytes | IO[bytes] = b"",
) -> S3Response:
    """Send a signed request, and retry it after a temporary failure.  A failure is returned, not raised.

    All attempts share `within_s`, so that none begins after the caller has given up.  A file may take any time
    to send, so its time counts from the first failure.
    """
    ca_file = bucket.place.ca_file
    try:
        tls_context = load_trusted_authorities(ca_file)
    except OSError as failure:
        return S3Response(0, failure=f"the `ca_file` {ca_file} can't be loaded: {failure.strerror}")

    # pgBackRest ignores `https_proxy`, and we must reach the backups' bucket wherever it does.
    proxy_handler = urllib.request.ProxyHandler({} if isinstance(bucket.place, Backup) else None)
    opener = urllib.request.build_opener(proxy_handler, urllib.request.HTTPSHandler(context=tls_context))

    def attempt(timeout_s: float) -> S3Response:
        request = _build_signed_request(bucket, method, name, query, headers, body)
        return _send_once(request, opener, timeout_s)

    deadline_s = time.monotonic() + within_s
    response = attempt(within_s)
    if not isinstance(body, bytes):
        deadline_s = time.monotonic() + within_s
    for max_pause_s in _MAX_PAUSES_S:
        if not response.is_temporary:
            break
        pause_s = max(random.uniform(max_pause_s / 2, max_pause_s), _read_retry_after_s(response))
        remaining_s = deadline_s - time.monotonic() - pause_s
        if remaining_s < within_s * _MIN_RETRY_SHARE:
            break
        time.sleep(pause_s)
        response = attempt(remaining_s)
    return response


def _send_once(request: urllib.request.Request, opener: urllib.request.OpenerDirector, timeout_s: float) -> S3Response:
    # The outer `try` also covers reading the body of an error response.
    try:
        try:
            response = opener.open(request, timeout=timeout_s)
        except urllib.error.HTTPError as error_response:
            with error_response:
                headers = {name.lower(): value for name, value in error_response.headers.items()}
                return S3Response(error_response.code, error_response.read(_MAX_ERROR_BODY_BYTES), headers)
        with response:
            headers = {name.lower(): value for name, value in response.headers.items()}
            return S3Response(response.status, response.read(), headers)
    except (OSError, HTTPException) as failure:
        cause = failure.reason if isinstance(failure, urllib.error.URLError) else failure
        return S3Response(0, failure=str(cause), is_connection_broken=isinstance(cause, _BROKEN_CONNECTION))


def _read_retry_after_s(response: S3Response) -> float:
    """Return the pause that the storage asks for, or 0.  A date is compared with the storage's own clock."""
    retry_after = response.headers.get("retry-after", "").strip()
    if retry_after.isdecimal():
        return float(retry_after)
    try:
        now = parsedate_to_datetime(response.headers["date"]) if "date" in response.headers else datetime.now(UTC)
        return (parsedate_to_datetime(retry_after) - now).total_seconds()
    except ValueError, TypeError, OverflowError:
        return 0.0


def _build_signed_request(
    bucket: S3Bucket, method: str, name: str, query: str, extra_headers: Mapping[str, str], body: bytes | IO[bytes]
) -> urllib.request.Request:
    """Build a request for the file `name`, or for the bucket itself if that is empty."""
    now = datetime.now(UTC)
    timestamp = f"{now:%Y%m%dT%H%M%SZ}"
    body_hash = hash_body(body, "sha256").hex()
    host, path = _locate(bucket.place, name)
    headers = {"host": host, "x-amz-content-sha256": body_hash, "x-amz-date": timestamp, **extra_headers}
    headers = dict(sorted(headers.items()))

    signed_headers = ";".join(headers)
    canonical_headers = "".join(f"{header}:{value}\n" for header, value in headers.items())
    canonical_request = "\n".join((method, path, query, canonical_headers, signed_headers, body_hash))
    request_hash = hashlib.sha256(canonical_request.encode()).hexdigest()
    scope = f"{now:%Y%m%d}/{bucket.place.region}/s3/aws4_request"
    string_to_sign = f"AWS4-HMAC-SHA256\n{timestamp}\n{scope}\n{request_hash}"

    signing_key = f"AWS4{bucket.key}".encode()
    for scope_part in scope.split("/"):
        signing_key = hmac.digest(signing_key, scope_part.encode(), "sha256")
    signature = hmac.new(signing_key, string_to_sign.encode(), "sha256").hexdigest()
    if bucket.key_id:
        credential = f"Credential={bucket.key_id}/{scope}"
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 {credential}, SignedHeaders={signed_headers}, Signature={signature}"
        )

    if not isinstance(body, bytes):
        headers["content-length"] = str(os.fstat(body.fileno()).st_size)
    url = f"https://{host}{path}?{query}".removesuffix("?")
    return urllib.request.Request(url, body or None, headers=headers, method=method)


def _locate(place: BackupStorage | StatusPage, name: str) -> tuple[str, str]:
    """Return the host and the path of a file's URL.  The URI style says which of them has the bucket's name."""
    bucket_name = quote(place.bucket, safe="")
    if place.uri_style != "path":
        return f"{bucket_name}.{place.endpoint}", f"/{quote(name)}"
    path_parts = [part for part in (bucket_name, quote(name)) if part]
    return place.endpoint, "/" + "/".join(path_parts)


def hash_body(body: bytes | IO[bytes], algorithm: str) -> bytes:
    """Return the digest of a request's body.  A file is left at its start."""
    digest = hashlib.new(algorithm, usedforsecurity=False)
    if isinstance(body, bytes):
        digest.update(body)
    else:
        body.seek(0)
        while chunk := body.read(1 << 20):
            digest.update(chunk)
        body.seek(0)
    return digest.digest()


# The test of a bucket's deletion protection

_DANGEROUS_SETTINGS: Final = ("versioning", "lifecycle", "policy")
"""With one of these, a key can end versioning, expire old versions, or give itself rights."""
_INVALID_SETTING: Final = b"Flightmode only tries whether this key has the right."
"""It is neither XML nor JSON, so no storage can apply it."""
_BYPASS_GOVERNANCE: Final = {"x-amz-bypass-governance-retention": "true"}
_FORBIDDEN_CODES: Final = ("AccessDenied",)
_LOCKED_CODES: Final = (*_FORBIDDEN_CODES, "InvalidRequest", "ObjectLocked")
"""Providers refuse to delete a locked version with one of these.  A wrong signature has other codes."""
_NO_LOCK_CODES: Final = ("NoSuchObjectLockConfiguration", "ObjectLockConfigurationNotFoundError")
_VERSION_EXPIRY: Final = re.compile(r"(?s)<NoncurrentVersionExpiration>.*?</NoncurrentVersionExp")
_PURGING_SERVERS: Final = ("minio", "rustfs")
"""With `x-minio-force-delete`, these servers delete all versions, unless object lock is on."""
_REVERSE_PROXIES: Final = ("nginx", "openresty", "caddy", "apache", "envoy", "cloudflare")
"""These put their own name into the header `Server`, so a purging server may be behind them."""


@dataclass(frozen=True, slots=True)
class BucketProtectionTest:
    """Finds out what the backups' key may do to their bucket, and harms nothing.

    It writes and deletes only one empty file beside the backups, and reads the lock of a backup.  The changes
    that it sends for the bucket's settings are invalid, so a storage can only answer "forbidden" or "invalid".
    Where a method returns `bool | None`, None means that the responses allow no conclusion.
    """

    config: ArchiveConfig
    file: str
    """The name of the test file, below the repository's path."""
    within_s: float
    """The timeout of each request."""

    def find_protection(self, full_label: str | None) -> StorageProtection:
        """Run the whole test.  `full_label` names the newest full backup."""
        versioning = self._send_request("GET", "", "versioning=")
        if versioning.status == 0 or versioning.is_temporary:
            reason = versioning.failure or f"HTTP {versioning.status}"
            return StorageProtection(problem=f"the storage does not answer ({reason})")
        if versioning.status != 200 or b"VersioningConfiguration" not in versioning.body:
            return StorageProtection()
        if read_xml_element(versioning, "Status") != "Enabled":
            return StorageProtection(keeps_versions=False)
        lifecycle = self._send_request("GET", "", "lifecycle=")
        protection = self._test_versioned_bucket(versioning, lifecycle, full_label)
        return replace(protection, keeps_versions_forever=self._lacks_expiry_rule(lifecycle))

    def keeps_versions_forever(self) -> bool | None:
        """Return only this finding of the test, which needs no test file.  Without versioning, it is None."""
        versioning = self._send_request("GET", "", "versioning=")
        if read_xml_element(versioning, "Status") != "Enabled":
            return None
        return self._lacks_expiry_rule(self._send_request("GET", "", "lifecycle="))

    def _test_versioned_bucket(
        self, versioning: S3Response, lifecycle: S3Response, full_label: str | None
    ) -> StorageProtection:
        if read_xml_element(versioning, "Prefix"):
            # MinIO can exclude folders from versioning, so the test file would prove nothing.
            return StorageProtection()
        deletes_new_versions = self._try_delete_test_file()
        if deletes_new_versions is not False:
            return StorageProtection(keeps_versions=True, deletes_new_versions=deletes_new_versions)

        # The key can't delete a new version directly.  Look for other ways in which it could destroy the backups.
        lock_settings = self._send_request("GET", "", "object-lock=")
        has_object_lock = read_xml_element(lock_settings, "ObjectLockEnabled") == "Enabled"
        server = versioning.headers.get("server", "").lower()
        manifest = f"backup/{self.config.stanza}/{full_label}/backup.manifest"
        return StorageProtection(
            keeps_versions=True,
            deletes_new_versions=False,
            deletes_unlocked_versions=self._may_delete_versions(),
            open_settings=tuple(setting for setting in _DANGEROUS_SETTINGS if not self._is_setting_forbidden(setting)),
            expires_versions_soon=expires_versions_early(lifecycle),
            offers_purge=server.startswith(_PURGING_SERVERS + _REVERSE_PROXIES) and not has_object_lock,
            locks_new_files=lock_settings.status == 200 and b"<DefaultRetention>" in lock_settings.body,
            test_file_lock=self._read_object_lock(self.file),
            backup_lock=None if full_label is None else self._read_object_lock(manifest),
        )

    def _try_delete_test_file(self) -> bool | None:
        """Return whether the key can delete a version of the test file.

        A file that an earlier test had to leave is tried first, so that none pile up.  If it can be deleted
        now, its lock may merely have expired, so the test is repeated with a new file.
        """
        leftover = self._send_request("HEAD", self.file, "")
        if leftover.status not in (200, 404):
            return None
        if leftover.status == 200:
            was_deleted = self._try_delete_version(leftover.version_id or "null")
            if not was_deleted:
                return was_deleted
        new_version = self._send_request("PUT", self.file, "").version_id
        if new_version is None:
            return None
        return self._try_delete_version(new_version)

    def _try_delete_version(self, version: str) -> bool | None:
        """Try to delete a version.  The second attempt asks to bypass the lock, because a key may have that right."""
        query = f"versionId={quote(version, safe='')}"
        outcomes = []
        for headers in ({}, _BYPASS_GOVERNANCE):
            was_allowed = _was_allowed(self._send_request("DELETE", self.file, query, headers), _LOCKED_CODES)
            if was_allowed:
                return True
            outcomes.append(was_allowed)
        return None if None in outcomes else False

    def _may_delete_versions(self) -> bool | None:
        """Return whether the key has the right to delete versions that are not locked.

        It deletes a file that does not exist.  No lock protects such a file, so only the key's rights can forbid
        that.  A policy can give a right for one folder, so the folders of the backups are tried too.
        """
        outcomes = set()
        for folder in ("", *self._list_stanza_folders()):
            response = self._send_request("DELETE", f"{folder}{self.file}-absent", "versionId=null")
            outcomes.add(_was_allowed(response, _FORBIDDEN_CODES))
        # If the outcomes differ, the test file says nothing about the backups.
        return outcomes.pop() if len(outcomes) == 1 else None

    def _is_setting_forbidden(self, setting: str) -> bool:
        response = self._send_request("PUT", "", f"{setting}=", body=_INVALID_SETTING)
        return _was_allowed(response, _FORBIDDEN_CODES) is False

    def _read_object_lock(self, name: str) -> ObjectLock | None:
        response = self._send_request("GET", name, "retention=")
        if read_xml_element(response, "Code") in _NO_LOCK_CODES:
            return ObjectLock(0.0, is_compliance=False)
        try:
            retain_until = datetime.fromisoformat(read_xml_element(response, "RetainUntilDate"))
        except ValueError:
            return None
        return ObjectLock(retain_until.timestamp(), read_xml_element(response, "Mode") == "COMPLIANCE")

    def _lacks_expiry_rule(self, lifecycle: S3Response) -> bool | None:
        """Return whether the backups or the WAL have no lifecycle rule that deletes their old versions."""
        rules = _list_version_expiry_rules(lifecycle)
        if rules is None:
            return None
        for folder in self._list_stanza_folders():
            if not any(_covers_folder(rule, self._build_object_key(folder)) for rule in rules):
                return True
        return False

    def _list_stanza_folders(self) -> tuple[str, str]:
        return f"backup/{self.config.stanza}/", f"archive/{self.config.stanza}/"

    def _build_object_key(self, name: str) -> str:
        return f"{self.config.place.path.strip('/')}/{name}".lstrip("/")

    def _send_request(
        self, method: str, name: str, query: str, headers: Mapping[str, str] | None = None, body: bytes = b""
    ) -> S3Response:
        """Send a request for a file of the repository, or for the bucket itself if `name` is empty."""
        object_key = self._build_object_key(name) if name else ""
        all_headers = dict(headers or {})
        if method == "PUT":
            # Object lock and the bucket's settings demand the checksum.
            all_headers["content-md5"] = b64encode(hash_body(body, "md5")).decode()
            all_headers["content-type"] = "text/plain"
        return send_request(backup_bucket(self.config), method, object_key, query, all_headers, self.within_s, body)


def expires_versions_early(lifecycle: S3Response) -> bool | None:
    """Return whether a lifecycle rule deletes old versions before NOTICE_DAYS.  A rule for any folder counts."""
    rules = _list_version_expiry_rules(lifecycle)
    if rules is None:
        return None
    for expiry in _VERSION_EXPIRY.findall("".join(rules)):
        days = re.search(r"<NoncurrentDays>\s*(\d+)", expiry)
        if days is None or int(days[1]) < NOTICE_DAYS:
            return True
    return False


def _list_version_expiry_rules(lifecycle: S3Response) -> list[str] | None:
    """Return the XML of each enabled rule that deletes old versions, or None if the storage does not tell."""
    if read_xml_element(lifecycle, "Code") == "NoSuchLifecycleConfiguration":
        return []
    if lifecycle.status != 200 or b"LifecycleConfiguration" not in lifecycle.body:
        return None
    rules = lifecycle.body.decode(errors="replace").split("</Rule>")
    return [rule for rule in rules if _VERSION_EXPIRY.search(rule) and "<Status>Disabled<" not in rule]


def _covers_folder(rule: str, folder: str) -> bool:
    """Return whether the rule deletes the old versions of all our files in `folder`."""
    # Our files have no tags.  Most have one version, so a rule that spares the newest versions deletes nothing.
    if "<Tag>" in rule or re.search(r"<NewerNoncurrentVersions>\s*[1-9]", rule):
        return False
    # A rule for small files spares nearly all the bytes.
    if re.search(r"<ObjectSizeLessThan>\s*[1-9]", rule):
        return False
    prefixes = re.findall(r"<Prefix>([^<]*)", rule)
    return all(folder.startswith(unescape(prefix)) for prefix in prefixes)


def _was_allowed(response: S3Response, refusal_codes: tuple[str, ...]) -> bool | None:
    """Return True for a success, False for a refusal with one of these codes, and None for anything else."""
    if response.status in (200, 204):
        return True
    if response.status in (400, 401, 403) and read_xml_element(response, "Code") in refusal_codes:
        return False
    return None


def read_xml_element(response: S3Response, name: str) -> str:
    """Return the text of the response's first XML element with this name, or an empty string."""
    element = re.search(rf"<{name}>\s*([^<\s]*)", response.body.decode(errors="replace"))
    return "" if element is None else element[1]
