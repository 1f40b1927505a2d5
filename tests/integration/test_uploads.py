"""[uploads] and docs/how-to/uploads.md, with real Django and a real S3 server."""

import json
import os
import socket
import ssl
import subprocess
import sys
import tomllib
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import boto3
import pytest
import tomlkit

from bench.web import web_site
from chaos.storage import BUCKET, missing
from flightmode.backups.pgbackrest import s3
from flightmode.backups.pgbackrest.settings import KEY_ID, SECOND_FILES
from flightmode.config import Config, parse_config
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.health.finding import Level
from flightmode.model.app.uploads import KEY_FILES, STAGING_KEY_FILES, VARIABLES
from flightmode.parts.app.hooks.report import HOOKS
from flightmode.parts.app.release.check.probe.facts import FolderFact, ReleaseFacts
from flightmode.parts.app.release.check.rules.finding import ReleaseSetup
from flightmode.parts.app.release.check.rules.remedies import suggest_bucket
from flightmode.parts.app.uploads.access import build_upload_variables
from flightmode.parts.app.uploads.findings import check_bucket
from flightmode.pki import write_private
from tests.contract.cli_over_https_setup import Nodes
from tests.integration.object_storage import SECRETS, ObjectStorage
from tests.unit.commands import flightmode
from tests.unit.config.rules.staging_site_rules_setup import STAGED
from tests.unit.operations.credentials.full_directory import make_full_directory

pytestmark = [pytest.mark.integration, pytest.mark.slow]

PAGE = web_site.PAGE.with_name("uploads.md")
BACKUP_FILE = "flightmode/archive/an-older-stanza/archive.info"
PHOTO = "a & b.jpg"
MODEL = """
from django.core.files.base import ContentFile
from django.db import models

class Photo(models.Model):
    file = models.FileField(upload_to="photos")

    class Meta:
        app_label = "shop"
"""


def allow_all(*buckets: str) -> list[str]:
    return [f"{action}:{bucket}" for bucket in buckets for action in ("Read", "Write", "List")]


RIGHTS = {
    "shop": allow_all("shop-uploads"),
    "trials": allow_all("shop-trials"),
    "plain": allow_all("shop-plain"),
    "both-sites": allow_all("shop-uploads", "shop-trials"),
    "no-list": ["Read:shop-uploads", "Write:shop-uploads"],
    "production-reader": [*allow_all("shop-trials"), "Read:shop-uploads"],
    "public": allow_all("shop-public"),
    "public-reader": [*allow_all("shop-trials"), "Read:shop-public"],
    "reader": ["Read:shop-uploads"],
    "writer": ["Write:shop-uploads"],
    "everywhere": ["Read", "Write", "List"],
    "backup-reader": [*allow_all("shop-uploads"), f"Read:{BUCKET}"],
    "backup-writer": [*allow_all("shop-uploads"), f"Write:{BUCKET}"],
}


class Shop:
    """A project with the page's files.  Each command is a new process on one of its machines."""

    def __init__(self, home: Path, storage: ObjectStorage) -> None:
        self.home, self.ca = home, str(storage.home / "ca.crt")
        settings, command = web_site.blocks("python", PAGE)
        self.variables = build_upload_variables(make_config(storage), save_keys(home))
        (home / "shop/management/commands").mkdir(parents=True)
        (home / "shop/management/commands/move_uploads.py").write_text(command)
        own = 'INSTALLED_APPS = ["shop"]\nMEDIA_ROOT = os.environ["MEDIA"]\n'
        own += 'AWS_ACCESS_KEY_ID = AWS_SECRET_ACCESS_KEY = "for-mail"\n'
        (home / "shop/settings.py").write_text(settings + own)
        (home / "shop/__init__.py").touch()

    def manage(self, machine: str, *words: str) -> subprocess.CompletedProcess[str]:
        own = {"AWS_CA_BUNDLE": self.ca, "MEDIA": str(self.home / machine), "no_proxy": "*"}
        argv = [sys.executable, "-m", "django", *words, "--settings=shop.settings", "-v0"]
        environment = {**os.environ, **self.variables, **own}
        return subprocess.run(argv, cwd=self.home, env=environment, capture_output=True, text=True)

    def run_code(self, machine: str, code: str) -> str:
        done = self.manage(machine, "shell", "-c", MODEL + code)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def download(self, url: str) -> bytes:
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca))
        with urllib.request.build_opener(urllib.request.ProxyHandler({}), tls).open(url) as answer:
            return bytes(answer.read())


def make_config(storage: ObjectStorage, **changes: str) -> Config:
    """Return a cluster with the page's table, whose backups are in the same storage."""
    (table,) = web_site.blocks("toml", PAGE)
    config = parse_config(f"{STAGED}\n{table}\nstaging_bucket = 'shop-trials'\n")
    uploads = config.uploads.model_copy(update={"endpoint": storage.section().endpoint, **changes})
    return config.model_copy(update={"uploads": uploads, "backup": storage.section()})


def save_keys(home: Path, production: str = "shop", staging: str = "trials") -> Path:
    (home / "secrets").mkdir(exist_ok=True)
    for name, value in SECRETS.items():
        write_private(home / "secrets" / name, value)
    for (id_name, key_name), account in ((KEY_FILES, production), (STAGING_KEY_FILES, staging)):
        write_private(home / "secrets" / id_name, f"id-of-{account}\n")
        write_private(home / "secrets" / key_name, f"secret-of-{account}\n")
    return home


@pytest.fixture(scope="module")
def storage() -> Iterator[ObjectStorage]:
    """The storage has the backups' bucket and key, and the accounts of `RIGHTS`."""
    if (why := missing()) is not None:
        pytest.skip(why)
    storage = ObjectStorage()
    path = storage.home / "identities.json"
    accounts = json.loads(path.read_text())
    for name, rights in RIGHTS.items():
        key = {"accessKey": f"id-of-{name}", "secretKey": f"secret-of-{name}"}
        accounts["identities"].append({"name": name, "credentials": [key], "actions": rights})
    accounts["identities"].append({"name": "anonymous", "actions": ["Read:shop-public"]})
    path.write_text(json.dumps(accounts))
    with storage, pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(storage.home / "ca.crt"))
        patch.setenv("no_proxy", "*")
        for bucket in ("shop-uploads", "shop-trials", "shop-plain", "shop-public"):
            storage.create_bucket(bucket)
            # The server makes a bucket's volumes at its first write, which can outlast the check's timeout.
            with connect_everywhere(storage) as client:
                client.put_object(Bucket=bucket, Key="first", Body=b"first")
                client.delete_object(Bucket=bucket, Key="first")
        storage.keep_versions(True, "shop-uploads")
        with connect_everywhere(storage) as client:
            for bucket, name in ((BUCKET, BACKUP_FILE), ("shop-uploads", PHOTO), ("shop-public", PHOTO)):
                client.put_object(Bucket=bucket, Key=name, Body=b"content")
        yield storage


@pytest.fixture
def shop(tmp_path: Path, storage: ObjectStorage) -> Shop:
    return Shop(tmp_path, storage)


def list_faults(config: Config, home: Path, *, of_staging: bool = False) -> list[str]:
    findings = check_bucket(config, home, of_staging=of_staging)
    assert not any("-of-" in finding.what for finding in findings)
    return [f"{finding.level.name}: {finding.what}" for finding in findings if finding.level != Level.OK]


def connect_everywhere(storage: ObjectStorage) -> closing[Any]:
    account = {"aws_access_key_id": "id-of-everywhere", "aws_secret_access_key": "secret-of-everywhere"}
    address = f"https://localhost:{storage.port}"
    return closing(boto3.client("s3", endpoint_url=address, verify=str(storage.home / "ca.crt"), **account))


def list_versions(storage: ObjectStorage, bucket: str) -> list[object]:
    with connect_everywhere(storage) as client:
        listing = client.list_object_versions(Bucket=bucket)
    return [*listing.get("Versions", ()), *listing.get("DeleteMarkers", ())]


def test_sound_buckets_pass_and_keep_no_test_file(storage: ObjectStorage, tmp_path: Path) -> None:
    config = make_config(storage)
    before = list_versions(storage, "shop-uploads")
    lines = HOOKS.check_from_here(config, save_keys(tmp_path))
    assert [(line.name, line.go, line.evidence) for line in lines] == [
        ("uploads", True, "the application's key can write, list, read and delete in shop-uploads"),
        ("uploads", True, "shop-uploads keeps the old version of a deleted file"),
        ("uploads", True, f"the key of shop-uploads can't reach the backups in {BUCKET}"),
        ("uploads", True, "the staging site's key can write, list, read and delete in shop-trials"),
        ("uploads", True, f"the key of shop-trials can't reach the backups in {BUCKET}"),
        ("uploads", True, "the key of shop-trials can't reach production's uploads in shop-uploads"),
    ]
    assert (list_versions(storage, "shop-uploads"), list_versions(storage, "shop-trials")) == (before, [])


@pytest.mark.parametrize(
    ("account", "fault"),
    [
        ("mistyped", "can't write in shop-uploads (HTTP 403, InvalidAccessKeyId)"),
        ("reader", "can't write in shop-uploads (HTTP 403, AccessDenied)"),
        ("writer", "can't read in shop-uploads (HTTP 403, AccessDenied)"),
        ("no-list", "can't list in shop-uploads (HTTP 403, AccessDenied)"),
        ("everywhere", f"can reach the backups in {BUCKET} (list, read, write, delete)"),
        ("backup-reader", f"can reach the backups in {BUCKET} (read)"),
        ("backup-writer", f"can reach the backups in {BUCKET} (write, delete)"),
    ],
)
def test_a_key_with_the_wrong_rights_is_a_definite_fault(
    storage: ObjectStorage, tmp_path: Path, account: str, fault: str
) -> None:
    before = list_versions(storage, BUCKET)
    (found,) = list_faults(make_config(storage), save_keys(tmp_path, account))
    assert found.startswith("ALARM")
    assert fault in found
    assert list_versions(storage, BUCKET) == before


def test_the_second_storage_is_tried_too(storage: ObjectStorage, tmp_path: Path) -> None:
    backup = Backup(kind=BackupStorageKind.DIRECTORY, second=storage.section())
    config = make_config(storage).model_copy(update={"backup": backup})
    save_keys(tmp_path, "backup-reader")
    for name in SECRETS:
        (tmp_path / "secrets" / name).rename(tmp_path / "secrets" / SECOND_FILES[name])
    (found,) = list_faults(config, tmp_path)
    assert found.startswith("ALARM: the key of shop-uploads can reach the backups")


def test_a_refusal_proves_nothing_if_the_backups_own_key_gets_it_too(storage: ObjectStorage, tmp_path: Path) -> None:
    """A bucket that admits only the servers' addresses answers like this."""
    save_keys(tmp_path)
    for name in SECRETS:
        write_private(tmp_path / "secrets" / name, "id-of-plain" if name == KEY_ID else "secret-of-plain")
    (found,) = list_faults(make_config(storage), tmp_path)
    assert (found.startswith("DOUBT"), "own key fails from this computer too" in found) == (True, True)


def test_a_key_that_may_only_read_is_tried_on_a_real_file(
    storage: ObjectStorage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SeaweedFS tells such a key that a file is missing.  Amazon does not."""

    def send_like_amazon(*arguments: Any) -> s3.S3Response:
        response = s3.send_request(*arguments)
        return s3.S3Response(403, b"<Code>AccessDenied</Code>") if b">NoSuchKey<" in response.body else response

    monkeypatch.setattr("flightmode.parts.app.uploads.bucket_trial.send_request", send_like_amazon)
    save_keys(tmp_path, "backup-reader", "production-reader")
    (found,) = list_faults(make_config(storage), tmp_path)
    assert f"can reach the backups in {BUCKET} (read)" in found
    (found,) = list_faults(make_config(storage), tmp_path, of_staging=True)
    assert "can reach production's uploads in shop-uploads (read)" in found


def test_public_uploads_do_not_stop_the_staging_site(storage: ObjectStorage, tmp_path: Path) -> None:
    config = make_config(storage, bucket="shop-public")
    assert list_faults(config, save_keys(tmp_path, "public", "public-reader"), of_staging=True) == []


def test_old_versions_that_expire_at_once_are_named(
    storage: ObjectStorage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    expiry = b"<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>"
    rules = b"<LifecycleConfiguration><Rule><Status>Enabled</Status>%b</Rule></LifecycleConfiguration>" % expiry

    def send_with_rules(*arguments: Any) -> s3.S3Response:
        return s3.S3Response(200, rules) if "lifecycle=" in arguments else s3.send_request(*arguments)

    monkeypatch.setattr("flightmode.parts.app.uploads.bucket_trial.send_request", send_with_rules)
    (found,) = list_faults(make_config(storage), save_keys(tmp_path))
    assert found.startswith("DOUBT: a lifecycle rule of shop-uploads")


def add_tables(toml: Path, storage: ObjectStorage) -> None:
    """Give a cluster an application, and put its backups and its uploads into the storage."""
    backup = storage.section().model_dump(mode="json", exclude_defaults=True)
    uploads = {"bucket": "shop-uploads", "endpoint": backup["endpoint"]}
    tables = {"backup": backup, "uploads": uploads, "app": {"command": "serve"}}
    toml.write_text(tomlkit.dumps(tomllib.loads(toml.read_text()) | tables))


def test_preflight_judges_the_key(storage: ObjectStorage, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with Nodes(tmp_path) as nodes:
        add_tables(nodes.toml, storage)
        for account, verdicts in (("shop", [True, True, True]), ("everywhere", [True, True, False])):
            save_keys(tmp_path, account)
            ran = flightmode(capsys, "preflight", "--json", "--config", nodes.toml)
            assert [line["go"] for line in ran.json["checks"] if line["name"] == "uploads"] == verdicts
            assert f"-of-{account}" not in ran.out + ran.err


@pytest.mark.parametrize(("account", "stops"), [("shop", False), ("everywhere", True)])
def test_provision_judges_the_key_before_it_changes_a_machine(
    storage: ObjectStorage,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    account: str,
    stops: bool,
) -> None:
    change_machines = AsyncMock(return_value=False)
    monkeypatch.setattr("flightmode.cli.commands.provision.bring", change_machines)
    monkeypatch.setattr("flightmode.cli.commands.provision.require_supported_release", AsyncMock())
    toml = make_full_directory(tmp_path / "cluster")
    add_tables(toml, storage)
    save_keys(toml.parent, account)
    ran = flightmode(capsys, "provision", "--config", toml)
    assert (ran.status != 0, "FM832" in ran.err, change_machines.called) == (stops, stops, not stops)
    assert f"-of-{account}" not in ran.out + ran.err


def test_the_staging_key_must_not_reach_production(storage: ObjectStorage, tmp_path: Path) -> None:
    before = list_versions(storage, "shop-uploads")
    (found,) = list_faults(make_config(storage), save_keys(tmp_path, staging="both-sites"), of_staging=True)
    assert list_versions(storage, "shop-uploads") == before
    assert found.startswith("ALARM: the key of shop-trials can reach production's uploads in shop-uploads")


def test_a_bucket_without_versions_or_with_suspended_ones_is_named(storage: ObjectStorage, tmp_path: Path) -> None:
    config = make_config(storage, bucket="shop-plain")
    (found,) = list_faults(config, save_keys(tmp_path, "plain"))
    assert found.startswith("DOUBT: shop-plain keeps no old versions")
    storage.keep_versions(True, "shop-plain")
    assert list_faults(config, tmp_path) == []
    storage.keep_versions(False, "shop-plain")
    assert list_faults(config, tmp_path) == [found]


def test_a_storage_that_does_not_answer_is_unknown(
    storage: ObjectStorage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s3, "_MAX_PAUSES_S", ())
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        silent = f"localhost:{closed.getsockname()[1]}"
        line, _ = HOOKS.check_from_here(make_config(storage, endpoint=silent), save_keys(tmp_path))
        backup = storage.section().model_copy(update={"endpoint": silent})
        (found,) = list_faults(make_config(storage).model_copy(update={"backup": backup}), tmp_path)
    assert (line.go, line.evidence.startswith("it is unknown whether shop-uploads takes uploads")) == (False, True)
    assert found.startswith("DOUBT: it is unknown whether the key of shop-uploads can list the backups")


def test_every_machine_has_each_upload_and_none_can_touch_the_backups(shop: Shop) -> None:
    save = "p = Photo(); p.file.save('ä b.jpg', ContentFile(b'{}'), save=False); print(p.file.name)"
    first, second = (shop.run_code(name, save.format(name)) for name in ("ams", "fra"))
    link = shop.run_code("fra", f"print(Photo(file={first!r}).file.url)")
    assert shop.download(link) == b"ams"
    assert shop.run_code("ams", f"print(Photo(file={second!r}).file.open().read())") == "b'fra'"
    assert not (shop.home / "ams").exists()
    with pytest.raises(urllib.error.HTTPError, match="403") as refusal:
        shop.download(link.partition("?")[0])
    refusal.value.close()


def print_remedy(framework: str) -> str:
    """Return the last line of the refusal, which has the code."""
    folder = FolderFact("MEDIA_ROOT", "media", is_writable=True, is_used=True)
    return suggest_bucket(folder, ReleaseFacts(framework=framework), ReleaseSetup((), "/home", "app.env"))[-1]


def test_the_printed_line_for_boto3_stores_a_file(shop: Shop) -> None:
    upload = print_remedy("flask").partition("store each file with ")[2]
    shop.run_code("ams", f"import boto3, io, os; file = io.BytesIO(b'plain'); name = 'plain.txt'; {upload}")
    assert shop.run_code("fra", "print(Photo(file='plain.txt').file.read())") == "b'plain'"


def test_the_printed_line_for_django_is_the_page_s_setting() -> None:
    page, printed = dict[str, Any](), dict[str, Any]()
    with pytest.MonkeyPatch.context() as patch:
        for name in VARIABLES:
            patch.setenv(name, name)
        exec(web_site.blocks("python", PAGE)[0], page)
        exec(print_remedy("django").partition(": ")[2], printed)
    assert printed["STORAGES"] == page["STORAGES"]


def test_an_upload_travels_as_the_file_itself(shop: Shop) -> None:
    """A provider that does not know `aws-chunked` refuses it, or stores a damaged file."""
    code = """
from django.core.files.storage import default_storage
def show(request, **_): print(request.headers.get("Content-Encoding"))
default_storage.connection.meta.client.meta.events.register("before-send.s3.PutObject", show)
default_storage.save("a.jpg", ContentFile(b"a"))
"""
    assert shop.run_code("ams", code) == "None"


def test_old_files_move_with_their_names_and_a_clash_is_told(shop: Shop) -> None:
    for machine in ("ams", "fra"):
        (shop.home / machine / "photos").mkdir(parents=True)
        (shop.home / machine / "photos/old one.jpg").write_text(machine)
    assert [shop.manage("ams", "move_uploads").returncode for _ in range(2)] == [0, 0]
    clash = shop.manage("fra", "move_uploads")
    assert (clash.returncode, "photos/old one.jpg" in clash.stderr) == (1, True)
    assert shop.run_code("fra", "print(Photo(file='photos/old one.jpg').file.read())") == "b'ams'"
