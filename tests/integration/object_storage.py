"""A real S3 server for tests: SeaweedFS, with TLS, a key, and one bucket.

async with ObjectStorage() as storage:
    storage.section()      # its [backup] section for flightmode.toml
"""

import hashlib
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import trustme

from bench.harness.ports import free_port
from chaos.storage import BUCKET, WEED, server_argv, serves, write_identity
from flightmode.backups.pgbackrest.settings import KEY, KEY_ID
from flightmode.config.backup import Backup, BackupStorageKind

SECRETS: Final = {KEY_ID: "AKIDFLIGHTMODE", KEY: "sesame"}
_SERVES_S: Final = 60.0


class ObjectStorage:
    """A SeaweedFS process with its files.  A test can freeze it to simulate an outage."""

    def __init__(self, address: str = "127.0.0.1", name: str = "localhost") -> None:
        """Prepare the server's files.  `name` is the host name that clients use for `address`."""
        self._address, self._name = address, name
        self.home = Path(tempfile.mkdtemp(prefix="fm-s3-", dir="/tmp"))
        self.home.chmod(0o755)
        self.port = free_port()
        self._filer, self._filer_grpc = free_port(), free_port()
        self._master, self._master_grpc = free_port(), free_port()
        authority = trustme.CA()
        authority.cert_pem.write_to_path(self.home / "ca.crt")
        issued = authority.issue_cert(name)
        issued.private_key_pem.write_to_path(self.home / "s3.key")
        issued.cert_chain_pems[0].write_to_path(self.home / "s3.crt")
        write_identity(self.home, SECRETS[KEY_ID], SECRETS[KEY])
        self._process: subprocess.Popen[bytes] | None = None

    def section(self, path: str = "/flightmode") -> Backup:
        """Return the `[backup]` section that points to this storage."""
        return Backup(
            kind=BackupStorageKind.S3,
            path=path,
            bucket=BUCKET,
            endpoint=f"{self._name}:{self.port}",
            ca_file=self.home / "ca.crt",
        )

    def _argv(self) -> list[str]:
        ports = {
            "master.port": self._master,
            "master.port.grpc": self._master_grpc,
            "volume.port": free_port(),
            "volume.port.grpc": free_port(),
            "filer.port": self._filer,
            "filer.port.grpc": self._filer_grpc,
            "s3.port": self.port,
            "s3.port.grpc": free_port(),
        }
        return server_argv(self.home, self._address, ports)

    def __enter__(self) -> Self:
        (self.home / "data").mkdir()
        with (self.home / "log").open("ab") as log:
            self._process = subprocess.Popen(self._argv(), stdout=log, stderr=log, cwd=self.home)
        until_s = time.monotonic() + _SERVES_S
        while not serves(self._address, self._filer, self.port):
            assert self._process.poll() is None, (self.home / "log").read_text()[-2000:]
            assert time.monotonic() < until_s, "the S3 does not serve"
            time.sleep(0.2)
        return self

    def create_bucket(self, name: str) -> None:
        """Add a bucket, which is a directory of the server's file system."""
        where = f"http://{self._address}:{self._filer}/buckets/{name}/"
        urllib.request.urlopen(urllib.request.Request(where, method="POST"), timeout=60).close()

    def keep_versions(self, on: bool, bucket: str = BUCKET) -> None:
        """Turn the bucket's versioning on or off, as one does at a provider."""
        master = f"-master={self._address}:{self._master}.{self._master_grpc}"
        filer = f"-filer={self._address}:{self._filer}.{self._filer_grpc}"
        order = f"s3.bucket.versioning -name {bucket} {'-enable' if on else '-suspend'}\nexit\n"
        argv = [str(WEED), "shell", master, filer]
        done = subprocess.run(argv, input=order, capture_output=True, text=True, timeout=60)
        assert "versioning set to" in done.stdout, done

    def lock_objects(self, days: int) -> None:
        """Turn on object lock in compliance mode for each new file, as one does at a provider."""
        rule = f"<DefaultRetention><Mode>COMPLIANCE</Mode><Days>{days}</Days></DefaultRetention>"
        body = (
            '<ObjectLockConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/">'
            f"<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>{rule}</Rule>"
            "</ObjectLockConfiguration>"
        )
        digest = hashlib.sha256(body.encode()).hexdigest()
        argv = [
            *("curl", "--silent", "--fail-with-body", "--noproxy", "*", "--request", "PUT"),
            *("--cacert", str(self.home / "ca.crt"), "--aws-sigv4", "aws:amz:us-east-1:s3"),
            *("--user", f"{SECRETS[KEY_ID]}:{SECRETS[KEY]}", "--data", body),
            *("--header", f"x-amz-content-sha256: {digest}", "--header", "content-type: text/xml"),
            f"https://{self._name}:{self.port}/{BUCKET}?object-lock=",
        ]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done

    def freeze(self) -> None:
        """Stop the process with SIGSTOP, so that connections succeed but get no answer."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        assert self._process is not None
        self._process.send_signal(signal.SIGCONT)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        assert self._process is not None
        self._process.kill()
        self._process.wait()
        shutil.rmtree(self.home)
