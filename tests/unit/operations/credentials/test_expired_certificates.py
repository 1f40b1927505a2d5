"""Tests `certs renew` after the certificates have expired."""

import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import tomlkit

from flightmode.errors import RequestWrong, StepFailed
from flightmode.operations.credentials.renew_certificates import renew_certificates
from flightmode.operations.local.cluster_dir import load_cluster_dir, read_config_text
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.pki import CertificateAuthority, check_certificate
from flightmode.pki.private_files import replace_file_text
from tests.unit.commands import flightmode
from tests.unit.operations.fake_cluster import World


@pytest.fixture
def over(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Path]:
    """The flightmode.toml of a cluster whose node ams presents an expired certificate.

    The operator's certificate is valid, as it is after an interrupted renewal.
    """
    home = tmp_path / "cluster"
    words = ["--database", "ams=127.0.0.1", "--database", "fra=127.0.0.2"]
    assert flightmode(capsys, "init", home, *words, "--witness", "wit=127.0.0.3").status == 0
    old = CertificateAuthority.load(home / "ca").issue_node("ams", ["127.0.0.1"], days=-1)
    old.save(tmp_path / "old", "node")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "old" / "node.crt", tmp_path / "old" / "node.key")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        document = tomlkit.parse((home / "flightmode.toml").read_text())
        for name in ("ams", "fra", "wit"):
            document["nodes"][name]["api_port"] = listener.getsockname()[1]  # type: ignore[index]
        (home / "flightmode.toml").write_text(tomlkit.dumps(document))
        showing = threading.Thread(target=_show, args=(listener, tls))
        showing.start()
        yield home / "flightmode.toml"
        listener.shutdown(socket.SHUT_RDWR)
        showing.join()


def _show(listener: socket.socket, tls: ssl.SSLContext) -> None:
    """Present the certificate to every client, until the listener is shut."""
    while True:
        try:
            link, _ = listener.accept()
        except OSError:
            return
        with link:
            try:
                tls.wrap_socket(link, server_side=True).close()
            except OSError:
                # A client that verifies the certificate disconnects.
                continue


@pytest.mark.slow
async def test_a_renewal_that_was_cut_off_goes_on_when_it_is_typed_again(over: Path) -> None:
    world = World()
    before = (over.parent / "nodes/fra/tls/node.crt").read_bytes()
    done = await renew_certificates(load_cluster_dir(over), wait_s=0.5, report=ignore_progress, access=world)
    assert (done, world.told) == (None, ["provision ams fra wit"])
    assert (over.parent / "nodes/fra/tls/node.crt").read_bytes() != before
    assert check_certificate(over.parent / "operator", "client").days_left > 800


@pytest.mark.slow
async def test_a_machine_that_is_dead_by_then_keeps_no_other_from_its_certificate(
    over: Path,
) -> None:
    news: list[object] = []
    world = World(alive={"ams", "fra"}, away={"wit"})
    await renew_certificates(load_cluster_dir(over), wait_s=0.5, report=news.append, access=world)
    assert world.told == ["provision ams fra"]
    assert any("skipped wit; update it later" in str(each) for each in news)


@pytest.mark.slow
async def test_after_a_step_that_fails_the_same_command_goes_on(over: Path) -> None:
    """The hint can't be `provision`: that asks whether the owner flies, and no node can answer."""

    def fails(event: str) -> None:
        raise StepFailed(event)

    with pytest.raises(StepFailed) as failed:
        await renew_certificates(load_cluster_dir(over), wait_s=0.5, report=ignore_progress, access=World(when=fails))
    assert failed.value.hint_text == f"flightmode certs renew --config {over}"


@pytest.mark.parametrize(("old", "new"), [('"127.0.0.2"', '"127.0.0.7"'), ("nodes.fra", "nodes.par")])
async def test_an_edited_host_or_name_gets_no_certificate_while_etcd_cannot_be_asked(
    over: Path, old: str, new: str
) -> None:
    replace_file_text(over, read_config_text(over).replace(old, new))
    world = World()
    with pytest.raises(RequestWrong, match="Undo the edit"):
        await renew_certificates(load_cluster_dir(over), wait_s=0.5, report=ignore_progress, access=world)
    assert world.told == []
