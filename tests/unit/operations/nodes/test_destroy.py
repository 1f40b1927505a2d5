"""`flightmode destroy` asks for the cluster's name, and touches nothing before it has it."""

import io
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import tomlkit

from flightmode.cli.commands.node import destroy_cluster, print_destroy_leftovers
from flightmode.errors import HostUnfit, HostUnreachable
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.operations.local.unfinished_node_replacements import (
    replace_record_path,
    require_nothing_pending,
    write_record,
)
from flightmode.pki import CertificateAuthority
from tests.unit.commands import Ran, flightmode
from tests.unit.operations.fake_cluster import World

Capsys = pytest.CaptureFixture[str]


class Door:
    """A stand-in for the hosts' sshd that counts connections and closes them."""

    def __init__(self) -> None:
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._socket.getsockname()[1]
        self.knocks = 0
        self._thread = threading.Thread(target=self._answer)
        self._thread.start()

    def _answer(self) -> None:
        while True:
            link, _ = self._socket.accept()
            with link:
                if link.recv(4) == b"shut":
                    return
                self.knocks += 1

    def close(self) -> None:
        with socket.create_connection(("127.0.0.1", self.port)) as link:
            link.sendall(b"shut")
        self._thread.join()
        self._socket.close()


@pytest.fixture
def door() -> Iterator[Door]:
    door = Door()
    yield door
    door.close()


@pytest.fixture
def made(tmp_path: Path, capsys: Capsys, door: Door) -> Path:
    """The flightmode.toml of a cluster whose first host has `door` as its ssh port."""
    home = tmp_path / "cluster"
    words = ["--database", "ams=127.0.0.1", "--database", "fra=127.0.0.2", "--name", "shop"]
    assert flightmode(capsys, "init", home, *words, "--witness", "wit=127.0.0.3").status == 0
    document = tomlkit.parse((home / "flightmode.toml").read_text())
    document.setdefault("provision", tomlkit.table())["ssh_port"] = door.port
    (home / "flightmode.toml").write_text(tomlkit.dumps(document))
    return home / "flightmode.toml"


def everything(home: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in home.rglob("*") if path.is_file()}


def typed(made: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch, said: str, *words: str) -> Ran:
    monkeypatch.setattr("sys.stdin", io.StringIO(said))
    return flightmode(capsys, "destroy", *words, "--config", made)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("said", ["main\n", "yes\n", "y\n", "SHOP\n", "shop!\n"])
def test_a_wrong_name_touches_nothing(
    said: str, made: Path, door: Door, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = everything(made.parent)
    ran = typed(made, capsys, monkeypatch, said)
    assert ran.status == 1
    assert "Type the cluster's name (shop) to take it down" in ran.err
    assert f"{made} lists these machines: ams (127.0.0.1), fra (127.0.0.2)" in ran.err
    assert "FM523" in ran.err
    assert "nothing was changed" in ran.err
    assert ran.out.strip() == ""
    assert door.knocks == 0
    assert everything(made.parent) == before


def test_a_wrong_name_of_a_script_is_not_asked_again(
    made: Path, door: Door, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    ran = typed(made, capsys, monkeypatch, "shop\n", "--name", "main", "--json")
    assert (ran.status, ran.error["code"], ran.out) == (1, "FM523", "")
    assert door.knocks == 0


@pytest.mark.parametrize("said", ["", "\n"])
def test_who_says_nothing_has_not_said_yes(
    said: str, made: Path, door: Door, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This includes a script that passes an empty variable and has no terminal."""
    for words in ([], ["--name", ""], ["--name", " "]):
        ran = typed(made, capsys, monkeypatch, said, *words)
        assert ran.status == 1, ran
        assert door.knocks == 0


@pytest.mark.parametrize("flag", ["--yes", "-y", "--force"])
def test_no_flag_stands_for_the_name(
    flag: str, made: Path, door: Door, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    ran = typed(made, capsys, monkeypatch, "shop\n", flag)
    assert ran.status == 2
    assert door.knocks == 0


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("said", "words"), [("shop\n", []), (" shop \n", []), ("", ["--name=shop"])])
def test_its_name_lets_it_begin(
    said: str,
    words: list[str],
    made: Path,
    door: Door,
    capsys: Capsys,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The command reaches `door`.  This proves that the other tests would notice a connection."""
    ran = typed(made, capsys, monkeypatch, said, *words)
    assert ran.status == 69, ran
    assert "FM801" in ran.err
    assert door.knocks > 0


@pytest.mark.slow
@pytest.mark.parametrize("name", ["ber", "AMS", ""])
def test_only_machines_that_there_are_can_be_left_out(
    name: str, made: Path, door: Door, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    ran = typed(made, capsys, monkeypatch, "shop\n", "--without", name)
    assert ran.status == 64, ran
    assert "choose from: ams, fra, wit" in " ".join(ran.err.split())
    assert door.knocks == 0


async def test_machines_that_do_not_answer_are_named_all_at_once_with_what_leaves_them_out(
    made: Path,
) -> None:
    world = World(away={"fra", "wit"})
    with pytest.raises(HostUnreachable, check=lambda error: error.changed_nothing) as refused:
        await destroy_cluster(load_cluster_dir(made), world, without=[], report=ignore_progress)
    assert "fra (127.0.0.2)" in refused.value.message
    assert "wit (127.0.0.3)" in refused.value.message
    hint = f"flightmode destroy --without fra --without wit --config {made}"
    assert refused.value.hint_text == hint
    assert world.told == []


@pytest.mark.slow
async def test_when_no_machine_answers_none_is_taken_for_dead(made: Path, door: Door) -> None:
    """The likely cause is the operator's network or ssh key."""
    for without in ([], ["ams"]):
        with pytest.raises(HostUnreachable, check=lambda error: error.changed_nothing) as refused:
            await destroy_cluster(
                load_cluster_dir(made),
                World(away={"ams", "fra", "wit"}),
                without=without,
                report=ignore_progress,
            )
        first = "127.0.0.2" if without else "127.0.0.1"
        assert refused.value.hint_text == f"ssh -p {door.port} root@{first}"


def test_not_all_machines_can_be_left_out(
    made: Path, door: Door, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the command would succeed without touching any machine."""
    words = [word for name in ("ams", "fra", "wit") for word in ("--without", name)]
    ran = typed(made, capsys, monkeypatch, "shop\n", *words)
    assert (ran.status, "that leaves out every machine" in ran.err) == (64, True)
    assert door.knocks == 0


@pytest.mark.slow
async def test_what_is_on_a_machine_that_was_left_out_is_said(made: Path, capsys: Capsys) -> None:
    world = World(away={"fra"})
    done = await destroy_cluster(load_cluster_dir(made), world, without=["fra"], report=ignore_progress)
    assert sorted(world.told) == ["ams is taken off", "wit is taken off"]
    print_destroy_leftovers(load_cluster_dir(made), done.left_out)
    told = " ".join(capsys.readouterr().out.split())
    assert "fra (127.0.0.2) was left out, and still has everything: " in told
    assert "flightmode-fence.service" in told
    assert "PostgreSQL's data in /var/lib/flightmode/postgres" in told
    assert "when it is back: flightmode destroy --config" in told


@pytest.mark.slow
async def test_a_directory_of_the_same_name_and_addresses_is_no_proof(made: Path, tmp_path: Path) -> None:
    world = World(authority=CertificateAuthority.create("shop").pem)
    with pytest.raises(HostUnfit, check=lambda error: error.changed_nothing) as refused:
        await destroy_cluster(load_cluster_dir(made), world, without=[], report=ignore_progress)
    assert "ams (127.0.0.1) trusts a different certificate authority" in refused.value.message
    assert refused.value.hint_text == f"flightmode destroy --lost-directory --config {made}"
    assert world.told == []
    await destroy_cluster(load_cluster_dir(made), world, without=[], directory_is_lost=True, report=ignore_progress)
    assert len(world.told) == 3


@pytest.mark.slow
async def test_the_directory_that_a_cluster_was_made_with_is_proof(made: Path) -> None:
    world = World(authority=(made.parent / "ca" / "ca.crt").read_bytes())
    await destroy_cluster(load_cluster_dir(made), world, without=[], report=ignore_progress)
    assert len(world.told) == 3


@pytest.mark.slow
async def test_with_all_machines_there_nothing_is_left_out(made: Path, capsys: Capsys) -> None:
    done = await destroy_cluster(load_cluster_dir(made), World(), without=[], report=ignore_progress)
    print_destroy_leftovers(load_cluster_dir(made), done.left_out)
    assert "Flightmode no longer runs; the kept directories" in capsys.readouterr().out


async def test_an_exchange_that_was_open_does_not_keep_out_the_next_cluster(made: Path) -> None:
    write_record(replace_record_path(made, "par"), "the file as it was before")
    news: list[object] = []
    await destroy_cluster(load_cluster_dir(made), World(), without=[], report=news.append)
    require_nothing_pending(load_cluster_dir(made))
    assert any("par was being replaced" in str(each) for each in news)
