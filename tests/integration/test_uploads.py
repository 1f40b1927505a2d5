"""docs/how-to/uploads.md, with real Django and a real S3 server."""

import json
import os
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import boto3
import pytest
from botocore.exceptions import ClientError
from dotenv import dotenv_values

from bench.web import web_site
from chaos.storage import BUCKET, missing
from tests.integration.object_storage import SECRETS, ObjectStorage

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


class Shop:
    """A project with the page's files.  Each command is a new process on one of its machines."""

    def __init__(self, home: Path, storage: ObjectStorage) -> None:
        self.home, self.ca = home, str(storage.home / "ca.crt")
        settings, command = web_site.blocks("python", PAGE)
        (secrets,) = web_site.blocks("ini", PAGE)
        (home / "app.env").write_text(secrets)
        self.variables = {name: str(text) for name, text in dotenv_values(home / "app.env").items()}
        self.variables["UPLOADS_ENDPOINT"] = f"https://localhost:{storage.port}"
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


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    """The storage has the backups' bucket and key, and those that the page asks for."""
    if (why := missing()) is not None:
        pytest.skip(why)
    storage = ObjectStorage()
    made, path = Shop(tmp_path, storage), storage.home / "identities.json"
    bucket, accounts = made.variables["UPLOADS_BUCKET"], json.loads(path.read_text())
    key = {
        "accessKey": made.variables["UPLOADS_KEY_ID"],
        "secretKey": made.variables["UPLOADS_KEY"],
    }
    rights = [f"{action}:{bucket}" for action in ("Read", "Write", "List")]
    accounts["identities"].append({"name": "shop", "credentials": [key], "actions": rights})
    path.write_text(json.dumps(accounts))
    with storage:
        storage.create_bucket(bucket)
        yield made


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

    assert not {BUCKET, *SECRETS.values()} & {*shop.variables.values()}
    client = boto3.client(
        "s3",
        "eu-central-1",
        endpoint_url=shop.variables["UPLOADS_ENDPOINT"],
        verify=shop.ca,
        aws_access_key_id=shop.variables["UPLOADS_KEY_ID"],
        aws_secret_access_key=shop.variables["UPLOADS_KEY"],
    )
    with pytest.raises(ClientError, match="AccessDenied"):
        client.delete_object(Bucket=BUCKET, Key="backup.info")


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
