"""Tests with git that no secret of a cluster's directory gets into a commit."""

import io
import tarfile
from pathlib import Path

import pytest

from flightmode.operations.alert_recipients import _certificate_path
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.app.release.source.pack import pack_release
from flightmode.pki import write_private
from flightmode.provision.host_file_bundle import load_host_bundle
from tests.unit.commands import flightmode
from tests.unit.parts.app.project.projects import commit

PARTS = """
[provision.apps.web]
host = "10.0.0.9"
[databases.shop]
owner = "shop"
[cache]
memory_mb = 64
[app]
command = "serve"
database = "shop"
secrets_file = "{secrets_file}"
"""
PROJECT = {
    "pyproject.toml": "",
    "apps/shop/views.py": "",
    "cache/keys.py": "",
    ".gitignore": "/venv",
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("directory", "secrets_file"), [("cluster", "any-name"), (".", "secrets/any"), (".", "app.env")]
)
def test_a_deploy_sends_the_project_and_of_the_cluster_only_its_settings(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], directory: str, secrets_file: str
) -> None:
    commit(tmp_path, PROJECT)
    toml = tmp_path / directory / "flightmode.toml"
    assert flightmode(capsys, "init", toml.parent).status == 0
    toml.write_text(toml.read_text() + PARTS.format(secrets_file=secrets_file))
    here = load_cluster_dir(toml)
    for path in (
        toml.parent / secrets_file,
        _certificate_path(here, "jo"),
        toml.parent / "secrets/app.both",
    ):
        path.parent.mkdir(exist_ok=True)
        write_private(path, "KEY=secret\n")
    for machine in here.machines:
        load_host_bundle(here.config, toml, machine)
    assert {"owner-shop", "cache"} <= {each.name for each in toml.parent.glob("secrets/*")}
    commit(tmp_path, {"venv/python": ""})
    with tarfile.open(fileobj=io.BytesIO(pack_release(tmp_path, "HEAD", here.config.app).archive)) as tar:
        sent = {each.name for each in tar if each.isfile()}
    settings = (str(Path(directory, name)) for name in (".gitignore", "flightmode.toml"))
    assert sent == {*PROJECT, *settings, ".flightmode-build.json"}
