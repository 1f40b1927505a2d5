"""[uploads] and docs/how-to/uploads.md, with real Django and a real S3 server."""

import json
import os
import socket
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import boto3
import pytest

from bench.web import web_site
from chaos.storage import BUCKET, missing
from flightmode.backups.pgbackrest import s3
from flightmode.config import Config, parse_config
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.health.finding import Level
from flightmode.model.app.uploads import KEY_FILES, STAGING_KEY_FILES
from flightmode.parts.app.hooks.report import HOOKS
from flightmode.parts.app.uploads.access import build_upload_variables
from flightmode.parts.app.uploads.findings import check_bucket
from flightmode.pki import write_private
from tests.integration.object_storage import ObjectStorage
from tests.unit.config.rules.staging_site_rules_setup import STAGED

pytestmark = [pytest.mark.integration, pytest.mark.slow]

PAGE = web_site.PAGE.with_name("uploads.md")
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
    path.write_text(json.dumps(accounts))
    with storage, pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(storage.home / "ca.crt"))
        patch.setenv("no_proxy", "*")
        for bucket in ("shop-uploads", "shop-trials", "shop-plain"):
            storage.create_bucket(bucket)
            # The server makes a bucket's volumes at its first write, which can outlast the check's timeout.
            with connect_everywhere(storage) as client:
                client.put_object(Bucket=bucket, Key="first", Body=b"first")
                client.delete_object(Bucket=bucket, Key="first")
        storage.keep_versions(True, "shop-uploads")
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
        ("uploads", True, "the application's key can write, read and delete in shop-uploads"),
        ("uploads", True, "shop-uploads keeps the old version of a deleted file"),
        ("uploads", True, f"the key of shop-uploads can't reach the backups in {BUCKET}"),
    ]
    assert list_faults(config, tmp_path, of_staging=True) == []
    assert (list_versions(storage, "shop-uploads"), list_versions(storage, "shop-trials")) == (before, [])


@pytest.mark.parametrize(
    ("account", "fault"),
    [
        ("mistyped", "can't write in shop-uploads (HTTP 403, InvalidAccessKeyId)"),
        ("reader", "can't write in shop-uploads (HTTP 403, AccessDenied)"),
        ("writer", "can't read in shop-uploads (HTTP 403, AccessDenied)"),
        ("everywhere", f"can reach the backups in {BUCKET} (list, read, write, delete)"),
        ("backup-reader", f"can reach the backups in {BUCKET} (read)"),
        ("backup-writer", f"can reach the backups in {BUCKET} (write, delete)"),
    ],
)
def test_a_key_with_the_wrong_rights_is_a_definite_fault(
    storage: ObjectStorage, tmp_path: Path, account: str, fault: str
) -> None:
    (found,) = list_faults(make_config(storage), save_keys(tmp_path, account))
    assert found.startswith("ALARM")
    assert fault in found
    assert list_versions(storage, BUCKET) == []


def test_the_second_storage_is_tried_too(storage: ObjectStorage, tmp_path: Path) -> None:
    backup = Backup(kind=BackupStorageKind.DIRECTORY, second=storage.section())
    config = make_config(storage).model_copy(update={"backup": backup})
    (found,) = list_faults(config, save_keys(tmp_path, "backup-reader"))
    assert "can reach the backups" in found


def test_the_staging_key_must_not_reach_production(storage: ObjectStorage, tmp_path: Path) -> None:
    (found,) = list_faults(make_config(storage), save_keys(tmp_path, staging="both-sites"), of_staging=True)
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
        (line,) = HOOKS.check_from_here(make_config(storage, endpoint=silent), save_keys(tmp_path))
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


def test_boto3_needs_no_arguments(shop: Shop) -> None:
    code = """
import boto3, io, os
client, bucket = boto3.client("s3"), os.environ["AWS_STORAGE_BUCKET_NAME"]
assert client.meta.endpoint_url.startswith("https://localhost:")
client.upload_fileobj(io.BytesIO(b"plain"), bucket, "plain.txt")
print(client.get_object(Bucket=bucket, Key="plain.txt")["Body"].read())
"""
    assert shop.run_code("ams", code) == "b'plain'"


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
