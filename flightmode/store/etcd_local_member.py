"""This machine's etcd member: its command line, its data, and the notes about its starts."""

import os
import shutil
import socket
import ssl
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from flightmode.model.cluster.etcd_start import ENDPOINTS_VARIABLE, MEMBER_VARIABLE, STARTS, EtcdData
from flightmode.path_exists import path_exists
from flightmode.process import durable_write
from flightmode.store.etcd_data_files import inspect_member_dir

_CRASHES: Final = 3
_CRASHES_WITHIN_S: Final = 300
_LEAST_FREE_BYTES: Final = 256 << 20
"""etcd allocates two files of 64 MB for its log."""


class LocalEtcdMember:
    """Its methods raise OSError.  Only the existence of a marker counts, so damage can't change its meaning."""

    def __init__(self, guard_dir: Path, argv: Sequence[str]) -> None:
        self._options = dict(each.removeprefix("--").split("=", 1) for each in argv if "=" in each)
        self.name, self.peer_url = self._options["name"], self._options["initial-advertise-peer-urls"]
        endpoints = os.environ.get(ENDPOINTS_VARIABLE, "").split()
        self.others = [each for each in endpoints if each != self._options["advertise-client-urls"]]
        self.prepared_id = int(os.environ.get(MEMBER_VARIABLE, "0"), 16)
        self.data = Path(self._options["data-dir"], "member")
        self.served, self.rejoining = guard_dir / "served", guard_dir / "rejoining"
        self._starts = Path(os.environ.get("RUNTIME_DIRECTORY", guard_dir), STARTS)

    def build_tls(self) -> ssl.SSLContext:
        tls = ssl.create_default_context(cafile=self._options["trusted-ca-file"])
        tls.load_cert_chain(self._options["cert-file"], self._options["key-file"])
        return tls

    def judge_data(self) -> EtcdData:
        found = inspect_member_dir(self.data)
        if found is EtcdData.NONE:
            # With "existing", etcd would take whichever ID the others have for this address.
            has_joined = os.environ.get("ETCD_INITIAL_CLUSTER_STATE") == "existing"
            return EtcdData.FORGOT if has_joined or path_exists(self.served) or path_exists(self.rejoining) else found
        return EtcdData.CRASHES if found is EtcdData.WHOLE and len(self._read_starts()) >= _CRASHES else found

    def note_start(self) -> None:
        """Count this start, unless it may fail for a cause that new data would not cure.  Raises nothing."""
        try:
            self._check_machine()
            starts = [*self._read_starts(), int(time.time())]
            durable_write.write_file(self._starts, " ".join(map(str, starts[-_CRASHES:])))
        except OSError as failure:
            print(f"etcd may fail to start: {failure}", file=sys.stderr)

    def _check_machine(self) -> None:
        self.build_tls()
        for kind in ("client", "peer"):
            url = urlsplit(self._options[f"listen-{kind}-urls"])
            family = socket.AF_INET6 if ":" in str(url.hostname) else socket.AF_INET
            socket.create_server((url.hostname, url.port), family=family).close()
        if shutil.disk_usage(self.data.parent).free < _LEAST_FREE_BYTES or not os.access(self.data.parent, os.W_OK):
            raise OSError(f"the disk of {self.data.parent} is nearly full, or read-only")

    def _read_starts(self) -> list[int]:
        words = self._starts.read_bytes().split() if path_exists(self._starts) else []
        return [int(each) for each in words if each.isdigit() and abs(time.time() - int(each)) < _CRASHES_WITHIN_S]

    def set_data_aside(self) -> None:
        """Keep the data of a member that etcd no longer has, in place of any that was kept before."""
        kept = self.data.with_suffix(".damaged")
        if path_exists(self.data):
            if path_exists(kept):
                shutil.rmtree(kept)
            durable_write.rename(self.data, kept)
        durable_write.remove_file(self._starts)
