"""Tests how `deploy` gets an image: with skopeo from a real registry, and with podman from a commit."""

import gzip
import hashlib
import io
import json
import os
import random
import re
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from flightmode.config.app import Application, Image
from flightmode.errors import ImageBuildFailed, ImageUnavailable, ProjectUnfit
from flightmode.model.app.image_release import LAYER_CHUNK_BYTES, ImageRelease
from flightmode.model.app.releases import DeployResult
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.parts.app.deploy.ci.secret import SECRET_VARIABLE, CiAccess, render_ci_secret
from flightmode.parts.app.deploy.orders.commands import CiOrders, ClusterPacking
from flightmode.parts.app.release.archive import PackedRelease, read_image
from flightmode.parts.app.release.image.build_context import export_build_context
from flightmode.parts.app.release.image.fetch_image import parse_reference
from flightmode.parts.app.release.image.layer_cache import open_layer_cache
from flightmode.parts.app.release.image.pack import derive_platform, pack_built_image, pack_registry_image
from tests.image_tools import PASSWORD, USER, Registry, isolate_podman, run_registry
from tests.images import BUSYBOX, Compression, SampleImage, compress, write_tar
from tests.unit.commands import flightmode
from tests.unit.parts.app.project.projects import commit

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SERVE = {"Cmd": ["serve"]}
FETCHED = Application(image=Image())
BUILT = Application(image=Image(dockerfile="Dockerfile", options=("--network=host", "--build-arg", "WORD=hats")))
DOCKERFILE = """FROM scratch
COPY sh /bin/sh
ARG WORD
RUN echo $WORD > /word
WORKDIR /app
COPY src .
EXPOSE 8000/TCP
CMD ["serve"]
"""


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with run_registry(tmp_path_factory.mktemp("registry")) as running:
        yield running


@pytest.fixture(autouse=True)
def _user(registry: Registry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("REGISTRY_AUTH_FILE", "DOCKER_CONFIG"):
        monkeypatch.delenv(name, raising=False)
    for name, value in (registry.log_in(tmp_path / "home") | {"XDG_CACHE_HOME": str(tmp_path / "cache")}).items():
        monkeypatch.setenv(name, value)


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    if os.geteuid() != 0:
        pytest.skip("podman needs root, or subordinate ids")
    project = tmp_path / "shop"
    project.mkdir()
    (project / "sh").write_bytes(BUSYBOX.read_bytes())
    (project / "sh").chmod(0o755)
    ignored = {".dockerignore": "src/notes\n", ".gitattributes": ".dockerignore export-ignore\n", "src/notes": ""}
    commit(project, {"Dockerfile": DOCKERFILE, "src/app.py": "one", **ignored})
    # podman refuses a long path.
    with TemporaryDirectory(dir="/tmp") as storage:
        for name, value in isolate_podman(Path(storage)).items():
            monkeypatch.setenv(name, value)
        yield project


def read_back(packed: PackedRelease) -> tuple[ImageRelease, list[bytes]]:
    image = read_image(packed.archive)
    assert image is not None
    assert packed.read_chunk is not None
    return image, [b"".join(map(packed.read_chunk, layer.chunks)) for layer in image.layers]


def fetch(name: str, app: Application = FETCHED, arch: str = "amd64") -> tuple[str, ImageRelease, list[bytes]]:
    with open_layer_cache() as cache:
        packed = pack_registry_image(parse_reference(name), app, f"linux/{arch}", cache, ignore_progress)
        return packed.release, *read_back(packed)


def build(project: Path, app: Application = BUILT) -> tuple[PackedRelease, ImageRelease, list[bytes]]:
    with open_layer_cache() as cache:
        packed = pack_built_image(project, "HEAD", app, derive_platform(os.uname().machine), cache, ignore_progress)
        return packed, *read_back(packed)


@pytest.mark.parametrize("compression", ["gzip", "zstd", "none"])
def test_a_private_image_arrives_with_its_settings(registry: Registry, compression: Compression) -> None:
    layers = [{"big": random.Random(compression).randbytes(LAYER_CHUNK_BYTES + 1)}, {"small": compression.encode()}]
    settings = {"Entrypoint": ["init"], "Env": ["A=b"], "WorkingDir": "/app", "User": "shop", "Volumes": {"/data": {}}}
    settings |= SERVE | {"ExposedPorts": {"80/tcp": {}, "53/udp": {}}}
    name = registry.push(f"kinds:{compression}", SampleImage(layers, settings, compression=compression))
    release, image, blobs = fetch(name)
    tars = [write_tar(files) for files in layers]
    if compression == "none":
        assert [gzip.decompress(blob) for blob in blobs] == tars
    else:
        assert blobs == [compress(tar, compression) for tar in tars]
    assert [layer.diff_id for layer in image.layers] == [hashlib.sha256(tar).hexdigest() for tar in tars]
    assert [len(layer.chunks) for layer in image.layers] == [2, 1]
    expected = (("init",), ("serve",), ("A=b",), "/app", "shop", (80,), ("/data",))
    assert image == ImageRelease(image.source, "amd64", image.layers, *expected)
    digest = image.source.partition("@sha256:")[2]
    assert re.fullmatch(f"image-{digest[:12]}-[0-9a-f]{{12}}", release)
    assert fetch(f"{name}@sha256:{digest}")[0] == release
    assert fetch(name, Application(image=Image(), migrate="migrate"))[0] != release


@pytest.mark.parametrize("as_docker", [False, True])
def test_the_servers_platform_is_chosen(registry: Registry, as_docker: bool) -> None:
    amd, arm = (SampleImage([{"for": arch}], SERVE, arch) for arch in ("amd64", "arm64"))
    both = registry.push(f"both:{as_docker}", amd, arm, as_docker=as_docker)
    for arch in ("amd64", "arm64"):
        _, image, blobs = fetch(both, arch=arch)
        assert (image.architecture, gzip.decompress(blobs[0])) == (arch, write_tar({"for": arch}))
    for images in ((arm,), (arm, SampleImage([{"a": ""}], SERVE, "s390x"))):
        with pytest.raises(ProjectUnfit, match=r"is for linux/arm64.*but the machines need linux/amd64"):
            fetch(registry.push(f"other:{as_docker}", *images, as_docker=as_docker))


@pytest.mark.parametrize("shape", ["no-platform", "null-platform", "null-variant", "nested", "artifact", "variants"])
def test_each_shape_of_index_leads_to_the_image(registry: Registry, shape: str) -> None:
    for tag in ("right", "wrong"):
        registry.push(f"shapes:{tag}", SampleImage([{"is": tag}], SERVE))
    right = registry.describe("shapes", "right")
    wrong = registry.describe("shapes", "wrong")
    amd = {"os": "linux", "architecture": "amd64"}
    arm = {"os": "linux", "architecture": "arm64"}
    inner = registry.push_index("shapes", "inner", wrong | {"platform": arm}, right | {"platform": amd})
    manifests = {
        "no-platform": [wrong | {"platform": arm}, right],
        "null-platform": [right | {"platform": None}],
        "null-variant": [wrong, right | {"platform": amd | {"variant": None}}],
        "nested": [inner],
        "artifact": [wrong | {"platform": amd, "artifactType": "application/spdx+json"}, right | {"platform": amd}],
        "variants": [wrong | {"platform": amd | {"variant": "v3"}}, right | {"platform": amd | {"variant": "v2"}}],
    }
    top = registry.push_index("shapes", shape, *manifests[shape])
    _, image, blobs = fetch(f"{registry.address}/shapes:{shape}")
    assert gzip.decompress(blobs[0]) == write_tar({"is": "right"})
    assert image.source.endswith(top["digest"])


def test_an_index_without_platforms_is_judged_by_its_images(registry: Registry) -> None:
    for arch in ("arm64", "amd64"):
        registry.push(f"bare:{arch}", SampleImage([{"for": arch}], SERVE, arch))
    registry.push_index("bare", "both", registry.describe("bare", "arm64"), registry.describe("bare", "amd64"))
    assert fetch(f"{registry.address}/bare:both")[1].architecture == "amd64"
    registry.push_index("bare", "one", registry.describe("bare", "arm64"))
    with pytest.raises(ProjectUnfit, match="is for linux/arm64, but"):
        fetch(f"{registry.address}/bare:one")


def test_a_digest_never_stands_for_another_image(registry: Registry) -> None:
    """Before version 1.19, `skopeo inspect --raw` prints whatever the registry has sent."""
    for tag in ("asked", "other"):
        registry.push(f"pinned:{tag}", SampleImage([{"pinned": tag}], SERVE))
    asked = registry.describe("pinned", "asked")["digest"]
    other = registry.describe("pinned", "other")["digest"]
    registry.locate_blob(asked).write_bytes(registry.locate_blob(other).read_bytes())
    with pytest.raises(ImageUnavailable, match="does not match"):
        fetch(f"{registry.address}/pinned@{asked}")


def test_settings_are_read_as_docker_reads_them(registry: Registry) -> None:
    """Go ignores the case of a key.  An image from Nix has the keys that its author has typed."""
    settings = {"cmd": ["serve"], "entrypoint": ["init"], "ENV": ["A=b"], "Workingdir": "/App", "User": None}
    settings |= {"volumes": {"/Data": {}}}
    _, image, _ = fetch(registry.push("cases", SampleImage([{"a": ""}], settings)))
    assert (image.entrypoint, image.cmd, image.env) == (("init",), ("serve",), ("A=b",))
    assert (image.workdir, image.volumes) == ("/App", ("/Data",))


def test_a_colon_in_the_path_of_the_cache_is_refused(
    registry: Registry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "job:7"))
    with pytest.raises(ImageUnavailable, match="has a colon"):
        fetch(registry.push("colon", SampleImage([{"a": ""}], SERVE)))
    assert not (tmp_path / "job").exists()


def test_a_login_in_a_credential_store_is_explained(
    registry: Registry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is what `docker login` leaves with Docker Desktop.  skopeo never asks that store."""
    name = registry.push("desktop", SampleImage([{"a": ""}], SERVE))
    helper = tmp_path / "docker-credential-desktop"
    helper.write_text(f"#!/bin/sh\necho '{json.dumps({'Username': USER, 'Secret': PASSWORD})}'\n")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    login = {"auths": {registry.address: {}}, "credsStore": "desktop"}
    (tmp_path / "home/.docker/config.json").write_text(json.dumps(login))
    with pytest.raises(ImageUnavailable, match="Docker Desktop") as refused:
        fetch(name)
    assert refused.value.hint_text == f"skopeo login {registry.address}"


def test_only_new_or_damaged_layers_are_downloaded(registry: Registry, tmp_path: Path) -> None:
    base = hashlib.sha256(compress(write_tar({"base": "1"}), "gzip")).hexdigest()

    def count_downloads() -> int:
        return registry.log.read_text().count(f'"GET /v2/again/blobs/sha256:{base}')

    first = fetch(registry.push("again", SampleImage([{"base": "1"}, {"app": "1"}], SERVE)))
    name = registry.push("again", SampleImage([{"base": "1"}, {"app": "2"}], SERVE))
    second = fetch(name)
    assert (count_downloads(), first[0] != second[0]) == (1, True)
    (tmp_path / "cache/flightmode/images/blobs/sha256" / base).write_bytes(b"")
    assert fetch(name) == second
    assert count_downloads() == 2


def test_each_refusal_says_what_to_do(registry: Registry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    name = registry.push("mute", SampleImage([{"a": ""}]))
    with pytest.raises(ProjectUnfit, match="neither an ENTRYPOINT nor a CMD"):
        fetch(name)
    assert fetch(name, Application(command="serve"))[1].cmd == ()
    assert fetch(name, Application(image=Image(entrypoint=("serve",))))[1].entrypoint == ("serve",)
    with pytest.raises(ImageUnavailable, match=r"the registry has no \S+:typo"):
        fetch(f"{name}:typo")
    registry.log_in(tmp_path / "home", "WRONG")
    with pytest.raises(ImageUnavailable, match="you are not logged in") as refused:
        fetch(name)
    assert refused.value.hint_text == f"skopeo login {registry.address}"
    assert "WRONG" not in refused.value.message
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ImageUnavailable, match="skopeo is not installed"):
        fetch(name)


@pytest.mark.parametrize(
    ("cause", "meant"),
    [
        ("errors:\\ndenied: requested access to the resource is denied\\nunauthorized\\n", "the registry refuses"),
        ("requested access to the resource is denied", "the registry refuses"),
        ("denied", "the registry refuses"),
        ("StatusCode: 403, <html>no</html>", "the registry refuses"),
        ("name unknown", "the registry has no"),
        ("unknown: artifact shop not found", "the registry has no"),
        ("StatusCode: 404, 404 page not found", "the registry has no"),
        ("received unexpected HTTP status: 503 Service Unavailable", "skopeo can't fetch"),
        ("open /run/containers/1000/auth.json: permission denied", "skopeo can't fetch"),
    ],
)
def test_skopeo_s_errors_are_told_apart(
    cause: str, meant: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The registries' errors are worded as skopeo 1.9 and 1.22 print them."""
    line = f'level=fatal msg="reading manifest latest in r.test/shop: {cause}"'
    (tmp_path / "skopeo").write_text(f"#!/bin/sh\nprintf '%s\\n' '{line}' >&2\nexit 1\n")
    (tmp_path / "skopeo").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ImageUnavailable, match=f"{meant} r.test/shop:latest"):
        fetch("r.test/shop")


def test_ci_fetches_for_the_nodes_architecture(
    registry: Registry, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fetch_settings(_: CiOrders) -> ClusterPacking:
        return ClusterPacking(FETCHED, "aarch64")

    async def deploy_commit(_: CiOrders, packed: PackedRelease, *, despite_findings: bool) -> DeployResult:
        assert read_back(packed)[0].architecture == "arm64"
        return DeployResult(("ams",), packed.release)

    monkeypatch.setenv(SECRET_VARIABLE, render_ci_secret(CiAccess("main", "github", {}, "", "")))
    monkeypatch.setattr(CiOrders, "fetch_packing_settings", fetch_settings)
    monkeypatch.setattr(CiOrders, "deploy_commit", deploy_commit)
    name = registry.push("ci", SampleImage([{"a": ""}], SERVE, "arm64"))
    assert flightmode(capsys, "deploy", "--image", name, "--json").json["release"].startswith("image-")


def test_a_commit_is_built_and_keeps_its_unchanged_layers(project: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (project / "src/draft.py").write_text("")
    packed, first, blobs = build(project)
    assert (first.cmd, first.workdir, first.ports) == (("serve",), "/app", (8000,))
    assert b"hats\n" in gzip.decompress(blobs[1])
    with tarfile.open(fileobj=io.BytesIO(blobs[-1])) as last:
        assert [member.name for member in last if member.isfile()] == ["app/app.py"]
    assert "src/draft.py" in packed.caution
    output = capfd.readouterr()
    assert (output.out, "STEP 1/" in output.err) == ("", True)
    assert build(project)[0].release == packed.release
    commit(project, {"src/app.py": "two"})
    _, second, _ = build(project)
    assert second.layers[:-1] == first.layers[:-1]
    assert second.layers[-1] != first.layers[-1]
    listed = subprocess.check_output(["podman", "images", "--format={{.Repository}}:{{.Tag}}"], text=True)
    assert listed.split() == ["localhost/flightmode-build:shop"]


def test_a_build_that_can_t_work_is_explained(project: Path) -> None:
    commit(project, {"sub/a": "", "Broken": "FROM scratch\nCOPY missing /\n"})
    with pytest.raises(ImageBuildFailed, match="`podman build` has failed"):
        build(project / "sub", Application(image=Image(dockerfile="../Broken")))
    with pytest.raises(ProjectUnfit, match="has no Dockerfile"):
        build(project / "sub")
    (Path(os.environ["PATH"]) / "podman").unlink()
    with pytest.raises(ImageUnavailable, match="podman is not installed"):
        build(project)
    commit(project, {"cluster/flightmode.toml": "", "cluster/ca.key": ""})
    with pytest.raises(ProjectUnfit, match="contains the cluster's secrets"):
        build(project)


def test_podman_obeys_the_shell_instruction(project: Path) -> None:
    dockerfile = 'FROM scratch\nCOPY sh /bin/sh\nSHELL ["/bin/sh", "-o", "pipefail", "-c"]\nRUN false | true\nCMD ["a"]'
    commit(project, {"Dockerfile": dockerfile})
    with pytest.raises(ImageBuildFailed):
        build(project)
    commit(project, {"Dockerfile": dockerfile.replace("false", "true")})
    build(project)


def test_buildkit_can_tell_two_commits_of_one_second_apart(project: Path) -> None:
    """It takes a file with the same size and time from the previous build, without reading it."""
    times_ns = set()
    for _ in range(2):
        with export_build_context(project, "HEAD", "Dockerfile") as context:
            times_ns.add((context.directory / "src/app.py").stat().st_mtime_ns)
    assert len(times_ns) == 2
