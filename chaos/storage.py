"""The backup storage: a real S3 server (SeaweedFS) with its own host and disk.

To make it refuse, its process is killed.  To make it hang, the process is stopped, so it accepts
connections and never answers.  To make it full, its disk is filled.
"""

import asyncio
import json
import shutil
import signal
import socket
import time
import urllib.error
import urllib.request
from collections.abc import Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Final

from chaos.lab import ChaosLab
from chaos.programs import bin_dir
from flightmode.backups.pgbackrest.settings import KEY, KEY_ID, PROGRAM
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.lab.kill_processes import send_signal
from flightmode.errors import RehearsalFailed
from flightmode.pki import CertificateAuthority, read_secret

HOST: Final = "storage"
BUCKET: Final = "backups"
WEED: Final = bin_dir("seaweedfs-4.18") / "weed"
_S3, _FILER = 8333, 8888
_SERVES_S: Final = 90.0
_POLL_S: Final = 0.2


def missing() -> str | None:
    """Why this machine can't have one; None when it can."""
    if shutil.which(PROGRAM) is None:
        return f"{PROGRAM} is not installed"
    return None if WEED.exists() else "SeaweedFS is not installed: `./dev prepare` does it"


def section(lab: ChaosLab) -> str:
    """[backup] of flightmode.toml, for a cluster whose lab has this host."""
    return (
        f'[backup]\nkind = "s3"\nbucket = "{BUCKET}"\narchive_every_s = 10\n'
        f'endpoint = "{lab.hosts[HOST].address}:{_S3}"\nca_file = "{HOST}/ca.crt"\n'
    )


class Storage:
    """The S3 server's process."""

    def __init__(self, cluster: DemoCluster, lab: ChaosLab) -> None:
        """Create the server's files beside those of the nodes."""
        self._lab, self._home = lab, cluster.directory / HOST
        self._address = lab.hosts[HOST].address
        # pgBackRest compares an address with the names in a certificate, not with its addresses.
        name = f"*.{self._address.partition('.')[2]}"
        CertificateAuthority.create(HOST).issue_node(HOST, [name]).save(self._home, "s3")
        self._home.chmod(0o755)
        (self._home / "data").mkdir()
        keys = (read_secret(cluster.directory / "secrets", each) for each in (KEY_ID, KEY))
        write_identity(self._home, *keys)
        self._process: asyncio.subprocess.Process | None = None

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    @property
    def ended(self) -> bool:
        return self._process is None or self._process.returncode is not None

    async def start(self) -> None:
        """Start it; it serves some seconds later."""
        own = {"s3.port": _S3, "filer.port": _FILER}
        argv = server_argv(self._home, self._address, own)
        self._process = await self._lab.spawn(HOST, argv, log=self._home / "s3.log")

    async def until_serving(self) -> None:
        """Wait until the server answers.  Raises RehearsalFailed."""
        until_s = time.monotonic() + _SERVES_S
        while not await asyncio.to_thread(serves, self._address, _FILER, _S3):
            if time.monotonic() > until_s:
                raise RehearsalFailed(f"the storage does not serve within {_SERVES_S:.0f} s")
            await asyncio.sleep(_POLL_S)

    async def kill(self) -> None:
        """From now on its host refuses connections."""
        if not self.ended:
            send_signal(self.pid, signal.SIGKILL)
            assert self._process is not None
            await self._process.wait()


# ------------------------------------------------------------------ also for a test's own one


def write_identity(home: Path, key_id: str, key: str) -> None:
    """Write the credentials that may read and write the storage."""
    who = {
        "name": "flightmode",
        "credentials": [{"accessKey": key_id, "secretKey": key}],
        "actions": ["Read", "Write", "List"],
    }
    (home / "identities.json").write_text(json.dumps({"identities": [who]}))


def server_argv(home: Path, address: str, ports: Mapping[str, int]) -> list[str]:
    """All of its parts in one process; `home` has its certificate, `s3.crt`, and its data."""
    return [
        str(WEED),
        "-logtostderr=true",
        "server",
        f"-dir={home / 'data'}",
        # It would report to its vendor.
        "-master.telemetry=false",
        f"-ip={address}",
        f"-ip.bind={address}",
        "-volume.max=60",
        "-master.volumeSizeLimitMB=64",
        "-s3",
        "-s3.iam=false",
        "-s3.port.iceberg=0",
        f"-s3.config={home / 'identities.json'}",
        f"-s3.cert.file={home / 's3.crt'}",
        f"-s3.key.file={home / 's3.key'}",
        f"-s3.localSocket={home / 's3.sock'}",
        *(f"-{name}={port}" for name, port in ports.items()),
    ]


def serves(address: str, filer: int, s3: int) -> bool:
    """Whether the bucket is there.  It is a directory of its file system; its S3 listens last."""
    where = f"http://{address}:{filer}/buckets/{BUCKET}/"
    try:
        urllib.request.urlopen(urllib.request.Request(where, method="POST"), timeout=5).close()
    except urllib.error.HTTPError as refusal:
        refusal.close()
        if refusal.code != HTTPStatus.CONFLICT:
            return False
    except OSError:
        return False
    with socket.socket() as trial:
        return trial.connect_ex((address, s3)) == 0
