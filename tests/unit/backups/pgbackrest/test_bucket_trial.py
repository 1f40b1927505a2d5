"""The trial of a key, and its verdict, for buckets that the tests' S3 server can't imitate."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

import pytest

from flightmode.backups.pgbackrest import s3
from flightmode.backups.pgbackrest.s3 import BucketProtectionTest, S3Response
from flightmode.backups.pgbackrest.settings import KEY, KEY_ID, ArchiveConfig
from flightmode.backups.rules.reports import judge_protection
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.daemon.check_command_checks import check_storage_key_rights
from flightmode.health.flight_advice import check_stolen_key_risk
from flightmode.model.backups.backup_archive import StorageTrial

NOW = 1.8e9
PLACE = Backup(kind=BackupStorageKind.S3, bucket="backups", endpoint="localhost:1", path="/fm")
HERE = Path()
CONFIG = ArchiveConfig("main", PLACE, {KEY_ID: "a", KEY: "b"}, HERE, HERE, HERE, HERE, 1, 0, 0)


def refuse(status: int, code: str) -> S3Response:
    return S3Response(status, f"<Error><Code>{code}</Code></Error>".encode())


def describe_lock(mode: str | None, left_s: float) -> S3Response:
    if mode is None:
        return refuse(404, "NoSuchObjectLockConfiguration")
    until = f"{datetime.fromtimestamp(NOW + left_s, UTC):%FT%T.000Z}"
    return S3Response(200, f"<Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate>".encode())


def expire_versions(days: int, status: str = "Enabled") -> dict[str, S3Response]:
    expiry = f"<NoncurrentDays>{days}</NoncurrentDays>"
    rule = f"<NoncurrentVersionExpiration>{expiry}</NoncurrentVersionExpiration>"
    body = f"<LifecycleConfiguration><Rule>{rule}<Status>{status}</Status></Rule>"
    return {"GET lifecycle": S3Response(200, body.encode())}


@dataclass
class Provider:
    """A bucket and a key's rights.  `odd` replaces the answers to requests that begin so."""

    rights: str = ""
    status: str = "Enabled"
    mode: str | None = None
    backup_mode: str | None = None
    backup_left_s: float = 8 * 86400.0
    odd: Mapping[str, S3Response] = field(default_factory=dict)
    versions: int = 0

    def ask(
        self,
        _: object,
        method: str,
        name: str,
        query: str,
        headers: Mapping[str, str],
        __: float,
        body: bytes,
    ) -> S3Response:
        if method not in ("GET", "HEAD"):
            is_own = name.endswith(("/trial", "/trial-absent"))
            assert is_own if name else body[:1].isalpha(), "it does harm"
        for begin, answer in self.odd.items():
            if f"{method} {query}".startswith(begin):
                return answer
        if method == "DELETE":
            return self._delete(name, "x-amz-bypass-governance-retention" in headers)
        if not query:
            self.versions += method == "PUT"
            return S3Response(200, b"", {"x-amz-version-id": "v"}) if self.versions else S3Response(404)
        if method == "PUT":
            may = query.rstrip("=") in self.rights
            return refuse(400, "MalformedXML") if may else refuse(403, "AccessDenied")
        if query == "retention=":
            is_backup = name == "fm/backup/main/F/backup.manifest"
            lock = (self.backup_mode, self.backup_left_s) if is_backup else (self.mode, 9e5)
            return describe_lock(*lock)
        if query == "lifecycle=":
            return refuse(404, "NoSuchLifecycleConfiguration")
        if query == "object-lock=":
            locking = b"<ObjectLockEnabled>Enabled</ObjectLockEnabled><DefaultRetention>"
            return S3Response(200, locking) if self.mode else S3Response(404)
        return S3Response(200, f"<VersioningConfiguration><Status>{self.status}</Status>".encode())

    def _delete(self, name: str, bypasses: bool) -> S3Response:
        exists = name == "fm/trial"
        is_lifted = self.mode == "GOVERNANCE" and bypasses and "bypass" in self.rights
        if "folder" in self.rights and name.startswith("fm/archive/"):
            return S3Response(204)
        if "delete" not in self.rights or (exists and self.mode and not is_lifted):
            return refuse(403, "AccessDenied")
        self.versions -= exists
        return S3Response(204)


ALL = "delete bypass versioning lifecycle policy"
LACKING = refuse(501, "NotImplemented")
COMPLIANCE, GOVERNANCE = "COMPLIANCE", "GOVERNANCE"
ENABLED = b"<VersioningConfiguration><Status>Enabled</Status>"
MINIO = {"GET versioning": S3Response(200, ENABLED, {"server": "MinIO"})}
EXCLUDING = S3Response(200, ENABLED + b"<ExcludedPrefixes><Prefix>fm/backup/</Prefix>")


@pytest.mark.parametrize(
    ("provider", "answer"),
    [
        (Provider(), "no"),
        (Provider(odd=expire_versions(7)), "no"),
        (Provider(odd=expire_versions(1)), "unknown"),
        (Provider(odd=expire_versions(1, "Disabled")), "no"),
        (Provider(mode=COMPLIANCE, backup_mode=COMPLIANCE, odd=expire_versions(1)), "no"),
        (Provider(odd={"GET lifecycle": refuse(403, "AccessDenied")}), "unknown"),
        (Provider(odd=MINIO), "unknown"),
        (
            Provider(odd={"GET versioning": S3Response(200, ENABLED, {"server": "nginx"})}),
            "unknown",
        ),
        (Provider("folder"), "unknown"),
        (Provider(ALL, mode=COMPLIANCE, backup_mode=COMPLIANCE, backup_left_s=3600), "unknown"),
        (Provider(mode=COMPLIANCE, odd=MINIO), "no"),
        (Provider(odd={"GET versioning": EXCLUDING}), "unknown"),
        (Provider("bypass lifecycle", mode=GOVERNANCE, backup_mode=GOVERNANCE), "unknown"),
        (Provider(status=""), "yes"),
        (Provider(status="Suspended"), "yes"),
        (Provider("delete"), "yes"),
        (Provider("delete", versions=1), "yes"),
        (Provider("versioning"), "unknown"),
        (Provider("lifecycle"), "unknown"),
        (Provider("policy"), "unknown"),
        (Provider(odd={"GET versioning": LACKING}), "unknown"),
        (Provider(odd={"GET versioning": S3Response(200, b"<ListBucketResult>")}), "unknown"),
        (Provider(odd={"": S3Response(0, failure="timed out")}), "unknown"),
        (Provider(odd={"PUT lifecycle": LACKING}), "unknown"),
        (Provider(odd={"PUT policy": refuse(403, "SignatureDoesNotMatch")}), "unknown"),
        (Provider(odd={"DELETE": refuse(400, "InvalidArgument")}), "unknown"),
        (Provider(odd={"DELETE versionId=null": LACKING}), "unknown"),
        (Provider(ALL, mode=COMPLIANCE, backup_mode=COMPLIANCE), "no"),
        (Provider(ALL, mode=COMPLIANCE), "yes"),
        (Provider(ALL, mode=COMPLIANCE, backup_mode=COMPLIANCE, backup_left_s=-1), "yes"),
        (Provider(ALL, mode=COMPLIANCE, odd={"GET retention": LACKING}), "unknown"),
        (
            Provider(ALL, "Enabled", COMPLIANCE, COMPLIANCE, odd={"GET obj": S3Response(404)}),
            "unknown",
        ),
        (Provider(ALL, mode=GOVERNANCE, backup_mode=GOVERNANCE), "yes"),
        (Provider("delete lifecycle", mode=GOVERNANCE, backup_mode=GOVERNANCE), "no"),
        (Provider("delete policy", mode=GOVERNANCE, backup_mode=GOVERNANCE), "unknown"),
        (Provider("delete bypass", mode=COMPLIANCE, backup_mode=GOVERNANCE), "unknown"),
    ],
)
def test_the_answer_is_only_no_if_that_was_seen_and_no_files_pile_up(
    provider: Provider, answer: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s3, "send_request", provider.ask)
    for _ in range(3):
        found = BucketProtectionTest(CONFIG, "trial", 1.0).find_protection("F")
        assert judge_protection(found, NOW)[0] == answer
    assert provider.versions <= 1


def with_rule(selection: str, expiry: str = "<NoncurrentDays>14</NoncurrentDays>") -> dict[str, S3Response]:
    rule = f"{selection}<Status>Enabled</Status><NoncurrentVersionExpiration>{expiry}</NoncurrentVersionExpiration>"
    return {"GET lifecycle": S3Response(200, f"<LifecycleConfiguration><Rule>{rule}</Rule>".encode())}


@pytest.mark.parametrize(
    ("provider", "is_forever"),
    [
        (Provider(), True),
        (Provider(ALL), True),
        (Provider(odd=expire_versions(14, "Disabled")), True),
        (Provider(odd=with_rule("<Filter><Prefix>logs/</Prefix></Filter>")), True),
        (Provider(odd=with_rule("<Prefix>fm/backup/</Prefix>")), True),
        (Provider(odd=with_rule("<Filter><Tag><Key>a</Key><Value>b</Value></Tag></Filter>")), True),
        (Provider(odd=with_rule("", "<NewerNoncurrentVersions>3</NewerNoncurrentVersions>")), True),
        (Provider(odd=with_rule("<Filter><ObjectSizeLessThan>4096</ObjectSizeLessThan></Filter>")), True),
        (Provider(odd=with_rule("<Filter><ObjectSizeGreaterThan>4096</ObjectSizeGreaterThan></Filter>")), False),
        (Provider(odd=expire_versions(14)), False),
        (Provider(ALL, odd=with_rule("<Filter><Prefix>fm/</Prefix></Filter>")), False),
        (Provider(odd=with_rule("<Filter><Prefix></Prefix></Filter>")), False),
        (Provider(odd={"GET lifecycle": refuse(403, "AccessDenied")}), None),
        (Provider(odd={"GET lifecycle": LACKING}), None),
        (Provider(status=""), None),
    ],
)
def test_only_a_bucket_that_was_seen_to_keep_old_versions_for_ever_is_a_warning(
    provider: Provider, is_forever: bool | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s3, "send_request", provider.ask)
    found = BucketProtectionTest(CONFIG, "trial", 1.0).find_protection("F")
    assert found.keeps_versions_forever is is_forever
    assert BucketProtectionTest(CONFIG, "", 1.0).keeps_versions_forever() is is_forever
    in_check = check_storage_key_rights(StorageTrial(True, found))
    answer = {"newest_wall_s": NOW, "destroyable": "unknown", "destroyable_reason": "it was not tried"}
    in_preflight = check_stolen_key_risk(answer | {"keeps_versions_forever": is_forever})
    for findings in (in_check, in_preflight):
        assert any("never deletes old versions" in finding.what for finding in findings) == bool(is_forever)
