"""Our own S3 requests, against a server on loopback that fails as it is told to."""

import socket
import ssl
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace

import pytest
import trustme

from flightmode.backups.pgbackrest import s3
from flightmode.backups.pgbackrest.files import delete_file, upload
from flightmode.backups.pgbackrest.settings import KEY, KEY_ID, ArchiveConfig
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.errors import ArchiveUnreachable

HANG_UP = 0


@dataclass
class Storage:
    config: ArchiveConfig
    failures: list[int] = field(default_factory=list)
    retry_after: str = ""
    bodies: list[bytes] = field(default_factory=list)
    pauses_s: list[float] = field(default_factory=list)

    def put(self, within_s: float = 60) -> int:
        return s3.send_request(s3.backup_bucket(self.config), "PUT", "a", "", {}, within_s, b"x").status


@pytest.fixture
def storage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Storage]:
    class Handler(BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            made.bodies.append(self.rfile.read(int(self.headers.get("content-length", 0))))
            status = made.failures.pop(0) if made.failures else 200
            if status != HANG_UP:
                self.send_response_only(status)
                self.send_header("Date", "Tue, 05 Jan 2027 12:00:00 GMT")
                self.send_header("Retry-After", made.retry_after)
                self.send_header("Content-Length", "0")
                self.end_headers()

        def do_DELETE(self) -> None:
            self.do_PUT()

    authority, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("localhost").configure_cert(tls)
    authority.cert_pem.write_to_path(tmp_path / "ca.crt")
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        endpoint = f"localhost:{server.server_port}"
        place = Backup(kind=BackupStorageKind.S3, bucket="backups", endpoint=endpoint, ca_file=tmp_path / "ca.crt")
        made = Storage(ArchiveConfig("main", place, {KEY_ID: "a", KEY: "b"}, *[tmp_path] * 4, 1, 0, 0))
        clock = SimpleNamespace(sleep=made.pauses_s.append, monotonic=lambda: time.monotonic() + sum(made.pauses_s))
        monkeypatch.setattr(s3, "time", clock)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield made
        server.shutdown()


@pytest.mark.slow_but_first
@pytest.mark.parametrize("failure", [500, 503, 429, 408, HANG_UP])
async def test_a_temporary_failure_is_retried_with_the_whole_body(
    storage: Storage, tmp_path: Path, failure: int
) -> None:
    (tmp_path / "file").write_bytes(b"content")
    with (tmp_path / "file").open("rb") as file:
        for content in (b"content", file):
            storage.failures = [failure]
            await upload(storage.config, "a", content, 60)
    storage.failures = [failure]
    await delete_file(storage.config, "a", 60)
    assert storage.bodies == [b"content"] * 4 + [b""] * 2


@pytest.mark.parametrize("status", [400, 403, 404, 501])
def test_a_refusal_is_not_retried(storage: Storage, status: int) -> None:
    storage.failures = [status]
    assert storage.put() == status


async def test_a_lasting_failure_ends_after_five_tries(storage: Storage) -> None:
    storage.failures = [503] * 9
    with pytest.raises(ArchiveUnreachable, match="503"):
        await upload(storage.config, "a", b"x", 60)
    assert len(storage.bodies) == 5


@pytest.mark.parametrize(("header", "pause_s"), [("7", 7), ("Tue, 05 Jan 2027 12:00:09 GMT", 9), ("soon", 0.4)])
def test_the_storage_s_pause_is_kept(storage: Storage, header: str, pause_s: float) -> None:
    storage.failures, storage.retry_after = [429], header
    assert storage.put() == 200
    assert storage.pauses_s == [pytest.approx(pause_s, abs=0.2)]


@pytest.mark.parametrize(("header", "pauses_s"), [("3600", []), ("20", [20, 20])])
def test_no_pause_outlasts_the_timeout(storage: Storage, header: str, pauses_s: list[float]) -> None:
    storage.failures, storage.retry_after = [503] * 9, header
    assert storage.put(within_s=60) == 503
    assert storage.pauses_s == pauses_s


@pytest.mark.parametrize(
    ("body", "is_temporary"),
    [
        (b"<Code>RequestTimeout</Code>", True),
        (b"<Code>IncompleteBody</Code>", True),
        (b"<Code>ClientDisconnect</Code>", True),
        (b"<Code>InvalidRequest</Code><Message>The request body was too small</Message>", True),
        (b"<Code>InvalidRequest</Code><Message>Missing required header</Message>", False),
        (b"<Code>BadDigest</Code>", False),
    ],
)
def test_a_400_is_temporary_only_for_an_interrupted_upload(body: bytes, is_temporary: bool) -> None:
    assert s3.S3Response(400, body).is_temporary is is_temporary


def test_the_backups_are_reached_without_a_proxy_as_by_pgbackrest(
    storage: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{not_listening.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        assert storage.put() == 200
