"""Finds out what a key can do in its own bucket, and in one that it must not reach.  All calls block."""

import secrets
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote

from flightmode.backups.pgbackrest.s3 import (
    S3Bucket,
    S3Response,
    expires_versions_early,
    hash_body,
    read_xml_element,
    send_request,
)

_TIMEOUT_S: Final = 10.0
_CONTENT: Final = b"Flightmode tests this bucket. This file may be deleted.\n"
_SUCCESS: Final = (200, 204)
_REFUSALS: Final = ("AccessDenied", "InvalidAccessKeyId", "SignatureDoesNotMatch", "Unauthorized")
_FOREIGN_KEY: Final = b"Credential access key has length"
"""Cloudflare answers another provider's key with this text and status 400."""
_PAST_AUTHORIZATION: Final = ("NoSuchKey", "NoSuchVersion", "BadDigest")
"""A storage gives these errors only to a key that has the right."""


@dataclass(frozen=True, slots=True)
class FailedRequest:
    """A request that did not have the expected result."""

    action: str
    reason: str
    is_definite: bool
    """False if the storage gave no answer, or a temporary one."""


@dataclass(frozen=True, slots=True)
class UseTrial:
    """What happened to a test file."""

    failure: FailedRequest | None = None
    keeps_versions: bool | None = None
    """None if the responses allow no conclusion."""
    expires_versions_early: bool = False
    """Whether a lifecycle rule was seen that soon deletes old versions.  Many keys may not read the rules."""


@dataclass(frozen=True, slots=True)
class ReachTrial:
    """What a key can do in a foreign bucket."""

    allowed_actions: tuple[str, ...]
    unclear: FailedRequest | None
    """The first request that was neither allowed nor refused."""


def try_using(bucket: S3Bucket) -> UseTrial:
    """Write, read and delete a small file, and look for its old version.  That stays if the key can't delete it."""
    name = _make_test_name()
    written = _send(bucket, "PUT", name, headers=_describe_body(_CONTENT), body=_CONTENT)
    if written.status not in _SUCCESS:
        return UseTrial(_describe_failure("write", written))
    read = _send(bucket, "GET", name)
    deleted = _send(bucket, "DELETE", name)
    keeps_versions = _has_kept_version(bucket, name, written, deleted)
    _remove_versions(bucket, name, written, deleted)
    if read.status != 200:
        return UseTrial(_describe_failure("read", read))
    if read.body != _CONTENT:
        return UseTrial(FailedRequest("read", "the file came back with other content", is_definite=True))
    if deleted.status not in _SUCCESS:
        return UseTrial(_describe_failure("delete", deleted))
    return UseTrial(None, keeps_versions, bool(expires_versions_early(_send(bucket, "GET", "", "lifecycle="))))


def try_reaching(bucket: S3Bucket, folder: str, known_file: str = "") -> ReachTrial:
    """Try to list, read, write and delete in a folder, and harm no file.

    The key must be known to work elsewhere, because a mistyped key is refused too.  `known_file` should exist in the
    folder: a storage tells only a key that may list that a file is missing.  The write has a wrong checksum, and the
    deletes name a file that does not exist.
    """
    prefix = f"{folder.strip('/')}/".lstrip("/")
    absent_file = prefix + _make_test_name()
    requests = (
        ("list", "GET", "", f"list-type=2&max-keys=1&prefix={quote(prefix, safe='')}"),
        ("read", "GET", prefix + known_file if known_file else absent_file, ""),
        ("write", "PUT", absent_file, ""),
        ("delete", "DELETE", absent_file, ""),
        ("delete", "DELETE", absent_file, _select("null")),
    )
    allowed_actions = []
    unclear = None
    for action, method, name, query in requests:
        if method == "PUT":
            response = _send(bucket, method, name, headers=_describe_body(b"other content"), body=_CONTENT)
        else:
            response = _send(bucket, method, name, query)
        if response.status in _SUCCESS or read_xml_element(response, "Code") in _PAST_AUTHORIZATION:
            allowed_actions.append(action)
        elif not _is_refusal(response):
            unclear = unclear or _describe_failure(action, response)
        if response.status == 0:
            break
    return ReachTrial(tuple(dict.fromkeys(allowed_actions)), unclear)


def _has_kept_version(bucket: S3Bucket, name: str, written: S3Response, deleted: S3Response) -> bool | None:
    """The file is the evidence, because a key for one bucket may seldom read that bucket's settings."""
    if written.version_id in (None, "null"):
        return False
    old_version = _send(bucket, "GET", name, _select(str(written.version_id)))
    if old_version.status == 200:
        return old_version.body == _CONTENT
    if old_version.status in (404, 501):
        return False
    # The key may lack the right to read old versions.  Only a bucket that keeps them makes a marker.
    has_marker = deleted.headers.get("x-amz-delete-marker") == "true" and deleted.version_id not in (None, "null")
    return has_marker or None


def _remove_versions(bucket: S3Bucket, name: str, written: S3Response, deleted: S3Response) -> None:
    """If the old version must stay, so does the delete marker.  Otherwise the file would reappear."""
    for version in (written.version_id, deleted.version_id):
        if version is None or _send(bucket, "DELETE", name, _select(version)).status not in _SUCCESS:
            return


def _is_refusal(response: S3Response) -> bool:
    has_code = read_xml_element(response, "Code") in _REFUSALS
    return response.status in (400, 401, 403) and (has_code or _FOREIGN_KEY in response.body)


def _describe_failure(action: str, response: S3Response) -> FailedRequest:
    """Only the code of an error is shown, because its text may quote the key's ID."""
    if response.status == 0:
        return FailedRequest(action, f"no answer: {response.failure}", is_definite=False)
    code = read_xml_element(response, "Code")
    reason = f"HTTP {response.status}, {code[:60]}" if code.isalnum() else f"HTTP {response.status}"
    return FailedRequest(action, reason, is_definite=not response.is_temporary)


def _make_test_name() -> str:
    return f"flightmode-test-{secrets.token_hex(8)}"


def _select(version: str) -> str:
    return f"versionId={quote(version, safe='')}"


def _describe_body(body: bytes) -> dict[str, str]:
    """A bucket with object lock demands the checksum."""
    return {"content-md5": b64encode(hash_body(body, "md5")).decode(), "content-type": "text/plain"}


def _send(
    bucket: S3Bucket,
    method: str,
    name: str,
    query: str = "",
    headers: Mapping[str, str] | None = None,
    body: bytes = b"",
) -> S3Response:
    return send_request(bucket, method, name, query, headers or {}, _TIMEOUT_S, body)
