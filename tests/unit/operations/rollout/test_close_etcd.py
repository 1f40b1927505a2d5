"""The last step of an upgrade: which applications lose their access to etcd, and which keep it."""

from pathlib import Path

import pytest

from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import Caution, News
from flightmode.operations.rollout.close_etcd_to_apps import reissue_app_certificates
from flightmode.pki import CertificateAuthority, app_certificates
from tests.unit.commands import flightmode

APPS = ("web", "shop", "new")


@pytest.fixture
def here(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> ClusterDir:
    """A cluster in which `web` and `shop`, but not `new`, have an older release's certificates."""
    home = tmp_path / "cluster"
    assert flightmode(capsys, "init", home).status == 0
    toml = home / "flightmode.toml"
    tables = "".join(f'\n[provision.apps.{name}]\nhost = "10.0.0.{9 + at}"\n' for at, name in enumerate(APPS))
    toml.write_text(toml.read_text() + tables)
    for name in APPS[:2]:
        CertificateAuthority.load(home / "ca").issue_client(name).save(home / "apps" / name / "tls", "client")
    app_certificates.renew_app_certificate(home, "new")
    return load_cluster_dir(toml)


async def test_who_follows_the_nodes_is_shut_out_of_etcd_and_who_does_not_is_named(
    here: ClusterDir,
) -> None:
    home, said, asked = here.path.parent, list[News](), list[str]()

    async def look(name: str) -> tuple[str, ...]:
        asked.append(name)
        return ("wit does not tell who leads: no answer",) if name == "shop" else ()

    assert await reissue_app_certificates(here, look, said.append) == ("web",)
    assert asked == ["web", "shop"], "who never had a way into etcd is not asked"
    assert {name: app_certificates.has_etcd_access(home, name) for name in APPS} == {
        "web": False,
        "shop": True,
        "new": False,
    }
    (caution,) = (news for news in said if isinstance(news, Caution))
    assert "shop can still write to etcd: wit does not tell" in caution.text

    async def all_follow(_: str) -> tuple[str, ...]:
        return ()

    assert await reissue_app_certificates(here, all_follow, said.append) == ("shop",)
    assert await reissue_app_certificates(here, all_follow, said.append) == ()


async def test_without_the_authority_nothing_changes(here: ClusterDir) -> None:
    (here.path.parent / "ca" / "ca.key").unlink()

    async def look(_: str) -> tuple[str, ...]:
        raise AssertionError("nobody could issue another certificate")

    assert await reissue_app_certificates(here, look, lambda _: None) == ()
