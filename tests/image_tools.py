"""A local registry that wants a password, and a podman with its own storage."""

import base64
import hashlib
import json
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, Final

from tests.images import SampleImage, write_layout

USER: Final = "jo"
PASSWORD: Final = "hats-and-caps"
_BCRYPT: Final = "$2b$04$jbuY5duqiXf2yzRCp.pf/.I0P8/Ib2eqrhjNNhGoFOdqzNNOUG1Qa"
_MEDIA_TYPE: Final = "application/vnd.oci.image.{}.v1+json"


def _describe(content: bytes, kind: str) -> dict[str, Any]:
    digest = hashlib.sha256(content).hexdigest()
    return {"mediaType": _MEDIA_TYPE.format(kind), "digest": f"sha256:{digest}", "size": len(content)}


@dataclass(frozen=True)
class Registry:
    address: str
    directory: Path

    @property
    def log(self) -> Path:
        return self.directory / "log"

    def push(self, name: str, *images: SampleImage, as_docker: bool = False) -> str:
        """Push an image, or an index of several, and return its reference."""
        layout = write_layout(Path(mkdtemp(dir=self.directory)), *images)
        login = self.directory / "auth.json"
        self._write_login(login, PASSWORD)
        form = "--format=v2s2" if as_docker else "--preserve-digests"
        options = ("--quiet", "--all", form, "--dest-tls-verify=false", f"--authfile={login}")
        subprocess.run(["skopeo", "copy", *options, layout, f"docker://{self.address}/{name}"], check=True)
        return f"{self.address}/{name}"

    def describe(self, repository: str, tag: str) -> dict[str, Any]:
        """Return the descriptor of an OCI manifest, without a platform."""
        return _describe(self._request("GET", f"{repository}/manifests/{tag}", "manifest"), "manifest")

    def push_index(self, repository: str, tag: str, *manifests: dict[str, Any]) -> dict[str, Any]:
        """Push an index with exactly these descriptors, and return its own."""
        content = json.dumps({"schemaVersion": 2, "mediaType": _MEDIA_TYPE.format("index"), "manifests": manifests})
        self._request("PUT", f"{repository}/manifests/{tag}", "index", content)
        return _describe(content.encode(), "index")

    def locate_blob(self, digest: str) -> Path:
        """Return the file in which the registry keeps a manifest or a layer."""
        name = digest.removeprefix("sha256:")
        return self.directory / "data/docker/registry/v2/blobs/sha256" / name[:2] / name / "data"

    def _request(self, method: str, path: str, kind: str, body: str | None = None) -> bytes:
        secret = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
        media_type = _MEDIA_TYPE.format(kind)
        headers = {"Authorization": f"Basic {secret}", "Accept": media_type, "Content-Type": media_type}
        with closing(HTTPConnection(self.address, timeout=30)) as connection:
            connection.request(method, f"/v2/{path}", body, headers)
            response = connection.getresponse()
            content = response.read()
        assert response.status < 300, content
        return content

    def log_in(self, home: Path, password: str = PASSWORD) -> dict[str, str]:
        """Do what `docker login` does for a user with this home, allow plain HTTP, and return the user's variables."""
        self._write_login(home / ".docker/config.json", password)
        settings = home / ".config/containers/registries.conf"
        settings.parent.mkdir(parents=True, exist_ok=True)
        settings.write_text(f'[[registry]]\nlocation = "{self.address}"\ninsecure = true\n')
        return {"HOME": str(home), "XDG_RUNTIME_DIR": str(home), "XDG_CONFIG_HOME": str(home / ".config")}

    def _write_login(self, path: Path, password: str) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        secret = base64.b64encode(f"{USER}:{password}".encode()).decode()
        path.write_text(json.dumps({"auths": {self.address: {"auth": secret}}}))


@contextmanager
def run_registry(directory: Path, address: str = "127.0.0.1") -> Iterator[Registry]:
    (directory / "users").write_text(f"{USER}:{_BCRYPT}\n")
    settings = {
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": str(directory / "data")}},
        "http": {"addr": f"{address}:0"},
        "auth": {"htpasswd": {"realm": "test", "path": str(directory / "users")}},
    }
    (directory / "config.yml").write_text(json.dumps(settings))
    words = ["docker-registry", "serve", str(directory / "config.yml")]
    with (directory / "log").open("ab") as log, subprocess.Popen(words, stdout=log, stderr=log) as server:
        try:
            deadline_s = time.monotonic() + 30
            while not (listening := re.search(r"listening on ([\d.]+:\d+)", (directory / "log").read_text())):
                assert server.poll() is None, (directory / "log").read_text()
                assert time.monotonic() < deadline_s, "the registry does not listen"
                time.sleep(0.05)
            yield Registry(listening[1], directory)
        finally:
            server.terminate()


def isolate_podman(directory: Path) -> dict[str, str]:
    """Return the variables with which podman keeps all in this directory, and builds inside a container too.

    Give a build `--network=host`.  The PATH has no docker, so that no test reaches the developer's engine.
    """
    programs = directory / "bin"
    programs.mkdir(parents=True)
    for folder in (Path("/usr/bin"), Path("/usr/sbin")):
        for program in folder.iterdir():
            if program.name != "docker" and not (programs / program.name).is_symlink():
                (programs / program.name).symlink_to(program)
    storage = f'[storage]\ndriver = "vfs"\ngraphroot = "{directory}/graph"\nrunroot = "{directory}/run"\n'
    (directory / "storage.conf").write_text(f'{storage}rootless_storage_path = "{directory}/graph"\n')
    engine = f'runtime = "runc"\ncgroup_manager = "cgroupfs"\nevents_logger = "none"\ntmp_dir = "{directory}/tmp"\n'
    (directory / "containers.conf").write_text(f"[engine]\n{engine}")
    return {
        "PATH": str(programs),
        "CONTAINERS_STORAGE_CONF": str(directory / "storage.conf"),
        "CONTAINERS_CONF": str(directory / "containers.conf"),
        "BUILDAH_ISOLATION": "chroot",
    }
