"""Tests the front end's build on this computer, and what it adds to a release."""

import io
import tarfile
from pathlib import Path

import pytest

from flightmode.config.app import Application, Frontend
from flightmode.errors import FrontendFailed, ProjectUnfit
from flightmode.parts.app.release.archive import PackedRelease
from flightmode.parts.app.release.source.pack import pack_release
from tests.unit.parts.app.project.projects import commit


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    commit(tmp_path, {"api/requirements.txt": "", "api/dist/old": "", "web/page": "committed"})
    return tmp_path / "api"


def pack_with(shop: Path, command: str, output: str = "dist") -> PackedRelease:
    return pack_release(shop, "HEAD", Application(frontend=Frontend(command=command, output=output)))


@pytest.mark.slow
def test_the_output_of_a_clean_copy_joins_the_release_and_its_name(shop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DNS_TOKEN", "secret")
    (shop.parent / "web/page").write_text("edited")
    command = "rm dist/old; echo $(cat ../web/page) $DNS_TOKEN > dist/page"
    packed = pack_with(shop, command)
    with tarfile.open(fileobj=io.BytesIO(packed.archive)) as files:
        assert files.getnames()[1:] == ["requirements.txt", "dist/page"]
        assert (page := files.extractfile("dist/page"))
        assert page.read() == b"committed\n"
    assert pack_with(shop, command).release == packed.release
    assert pack_with(shop, f"{command} more").release != packed.release


def test_a_build_without_a_sound_output_is_refused(shop: Path) -> None:
    for command, why in (
        ("false | tee dist/page", "has failed"),
        ("true", "has written no file"),
        (f"ln -s {shop}/requirements.txt dist/a", "is a link"),
    ):
        with pytest.raises(FrontendFailed, match=why):
            pack_with(shop, command)
    with pytest.raises(ProjectUnfit, match="no folder inside"):
        pack_with(shop, "true", "../web")
