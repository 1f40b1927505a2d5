"""Finds out what a key can do in its own bucket, and in one that it must not reach.  All calls block."""

import html
import re
import secrets
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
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
_SUCCESS: Final = (200, 204, 206)
_FIRST_BYTE: Final = {"range": "bytes=0-0"}
_REFUSALS: Final = ("AccessDenied", "InvalidAccessKeyId", "SignatureDoesNotMatch", "Unauthorized")
_FOREIGN_KEY: Final = b"Credential access key has length"
"""Cloudflare answers another provider's key with this text and status 400."""
_PAST_AUTHORIZATION: Final = ("NoSuchKey", "NoSuchVersion", "BadDigest", "InvalidRange")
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
    """Why the other actions are not known to be forbidden."""


def try_using(bucket: S3Bucket) -> UseTrial:
    """Write, list, read and delete a small file, and look for its old version, which may have to stay."""
    name = _make_test_name()
    written = _send(bucket, "PUT", name, headers=_describe_body(_CONTENT), body=_CONTENT)
    if written.status not in _SUCCESS:
        return UseTrial(_describe_failure("write", written))
    # Without this right, a missing file gives 403, and django-storages can't find a free name for an upload.
    listed = _list_one_file(bucket, name)
    read = _send(bucket, "GET", name)
    deleted = _send(bucket, "DELETE", name)
    keeps_versions = _has_kept_version(bucket, name, written, deleted)
    _remove_versions(bucket, name, written, deleted)
    if read.status != 200:
        return UseTrial(_describe_failure("read", read))
    if read.body != _CONTENT:
        return UseTrial(FailedRequest("read", "the file came back with other content", is_definite=True))
    if listed.status != 200:
        return UseTrial(_describe_failure("list", listed))
    if deleted.status not in _SUCCESS:
        return UseTrial(_describe_failure("delete", deleted))
    return UseTrial(None, keeps_versions, bool(expires_versions_early(_send(bucket, "GET", "", "lifecycle="))))


def try_reaching(own: S3Bucket, foreign: S3Bucket, folder: str, *, may_be_public: bool = False) -> ReachTrial:
    """Try to list, read, write and delete in a folder of `foreign` with the key of `own`, and harm no file.

    That key must be known to work, because a mistyped key is refused too.  The write has a wrong checksum, and the
    deletes name a file that does not exist.  With `may_be_public`, a file that anybody can read does not count.
    """
    bucket = replace(own, place=foreign.place)
    prefix = f"{folder.strip('/')}/".lstrip("/")
    absent_file = prefix + _make_test_name()
    owners_listing = _list_one_file(foreign, prefix)
    if owners_listing.status == 0:
        return ReachTrial((), _describe_failure("list", owners_listing))

    # Amazon answers 403 for a missing file to a key that may read but not list, so only a real file is a test.
    file = _find_listed_file(owners_listing) or absent_file
    responses = [("list", _list_one_file(bucket, prefix))]
    if not (may_be_public and _is_public(foreign, file)):
        responses.append(("read", _send(bucket, "GET", file, headers=_FIRST_BYTE)))
    written = _send(bucket, "PUT", absent_file, headers=_describe_body(b"other content"), body=_CONTENT)
    deleted = _send(bucket, "DELETE", absent_file)
    # Deleting a version is a right of its own.  This also removes the marker, if the last request has made one.
    purged = _send(bucket, "DELETE", absent_file, _select(deleted.version_id or "null"))
    responses += [("write", written), ("delete", deleted), ("delete", purged)]
    allowed_actions = dict.fromkeys(action for action, response in responses if _is_allowed(response))
    return ReachTrial(tuple(allowed_actions), _find_unclear_request(responses, owners_listing))


def _find_unclear_request(
    responses: Sequence[tuple[str, S3Response]], owners_listing: S3Response
) -> FailedRequest | None:
    for action, response in responses:
        if not (_is_allowed(response) or _is_refusal(response)):
            return _describe_failure(action, response)
    is_key_known = any(read_xml_element(response, "Code") == "AccessDenied" for _, response in responses)
    if is_key_known and owners_listing.status != 200:
        # A bucket that admits only the servers' addresses refuses every key from this computer.
        failure = _describe_failure("reach", owners_listing)
        return replace(failure, reason=f"that bucket's own key fails from this computer too: {failure.reason}")
    return None


def _list_one_file(bucket: S3Bucket, prefix: str) -> S3Response:
    return _send(bucket, "GET", "", f"list-type=2&max-keys=1&prefix={quote(prefix, safe='')}")


def _find_listed_file(listing: S3Response) -> str:
    """Return the name of the first file, or an empty string."""
    element = re.search(r"<Key>([^<]+)</Key>", listing.body.decode(errors="replace"))
    return html.unescape(element[1]) if element and listing.status == 200 else ""


def _is_public(bucket: S3Bucket, name: str) -> bool:
    return _is_allowed(_send(replace(bucket, key_id="", key=""), "GET", name, headers=_FIRST_BYTE))


def _is_allowed(response: S3Response) -> bool:
    return response.status in _SUCCESS or read_xml_element(response, "Code") in _PAST_AUTHORIZATION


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
