"""The people who get alerts: flightmode.toml has their names, and secret files their addresses."""

import time
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization.pkcs12 import load_key_and_certificates

from flightmode.alerts.channels.telegram import Telegram
from flightmode.api.server.auth import AccessControl, CallerKind
from flightmode.config.people import Person
from flightmode.daemon.api import build_access_control
from flightmode.errors import AddressWrong, FileMissing, RequestWrong
from flightmode.operations.alert_recipients import (
    add_person,
    addresses_of,
    find_broken_bot_buttons,
    hand_over_to_deputy,
    remove_person,
)
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.pki import CertificateAuthority, write_private
from flightmode.pki.deputy_certificates import issue_deputy_certificate as hand_over
from flightmode.provision.host_file_bundle import load_host_bundle
from tests.contract.notify_servers import TelegramServer
from tests.unit.commands import flightmode
from tests.unit.operations.people_setup import TOML


@pytest.fixture
def toml(tmp_path: Path) -> Path:
    path = tmp_path / "flightmode.toml"
    path.write_text(TOML)
    return path


def test_a_person_is_in_the_file_and_their_token_is_not(toml: Path) -> None:
    add_person(load_cluster_dir(toml), "anna", Person(name="Anna", deputy=True), ["ntfy://s3cret-word"])
    here = load_cluster_dir(toml)
    assert here.config.people == {"anna": Person(name="Anna", deputy=True)}
    assert "s3cret" not in toml.read_text()
    assert toml.read_text().startswith(TOML)
    modes = {each.name: each.stat().st_mode & 0o777 for each in (toml.parent / "secrets").iterdir()}
    assert modes == {"people-anna": 0o600, "admissions": 0o600}
    assert addresses_of(here, "anna") == ["ntfy://s3cret-word"]


def test_who_is_added_again_is_changed_and_keeps_their_turn(toml: Path) -> None:
    for who in ("jo", "anna", "jo"):
        add_person(load_cluster_dir(toml), who, Person(name=who.title()), ["ntfy://word"])
    assert list(load_cluster_dir(toml).config.people) == ["jo", "anna"]


@pytest.mark.parametrize(
    ("key", "addresses", "error"),
    [
        ("anna", [], AddressWrong),
        ("anna", ["ntfy://word", "pover://half"], AddressWrong),
        ("anna", ["ntfy://word\nntfy://other"], AddressWrong),
        ("anna", ["ntfy://w\udcffrd"], AddressWrong),
        ("anna\n", ["ntfy://word"], RequestWrong),
        ("../anna", ["ntfy://word"], RequestWrong),
    ],
)
def test_with_a_mistake_nothing_is_written(toml: Path, key: str, addresses: list[str], error: type[Exception]) -> None:
    with pytest.raises(error):
        add_person(load_cluster_dir(toml), key, Person(), addresses)
    assert toml.read_text() == TOML
    assert [each.name for each in toml.parent.iterdir()] == ["flightmode.toml"]


def test_who_is_removed_is_forgotten(toml: Path) -> None:
    add_person(load_cluster_dir(toml), "jo", Person(), ["ntfy://word"])
    remove_person(load_cluster_dir(toml), "jo")
    assert load_cluster_dir(toml).config.people == {}
    assert [each.name for each in (toml.parent / "secrets").iterdir()] == ["admissions"]
    with pytest.raises(RequestWrong, match="it lists nobody"):
        remove_person(load_cluster_dir(toml), "jo")


def test_a_deputy_s_certificate_opens_nothing_in_etcd(toml: Path) -> None:
    """It is signed by the authority that only the nodes' API trusts."""
    CertificateAuthority.create("shop").save(toml.parent / "ca")
    path, password = hand_over_to_deputy(load_cluster_dir(toml), "anna")
    assert path.stat().st_mode & 0o777 == 0o600
    key, certificate, known = load_key_and_certificates(path.read_bytes(), password.encode())
    assert key is not None
    assert certificate is not None
    assert "deputy.anna" in certificate.subject.rfc4514_string()
    assert certificate.issuer != known[0].subject
    apps = CertificateAuthority.load(toml.parent / "ca" / "apps")
    certificate.verify_directly_issued_by(apps.certificate)


@pytest.mark.slow
def test_whoever_is_called_deputy_is_one_and_gets_the_half_page(toml: Path, capsys: pytest.CaptureFixture[str]) -> None:
    CertificateAuthority.create("shop").save(toml.parent / "ca")
    words = ["people", "add", "deputy", "--name", "Anna", "--address", "ntfys://push.invalid/word"]
    ran = flightmode(capsys, *words, "--no-greeting", "--config", str(toml))
    assert ran.status == 0, ran.err
    assert load_cluster_dir(toml).config.people == {"deputy": Person(name="Anna", deputy=True)}
    assert "For Anna. Send the file" in ran.out
    assert "https://10.0.0.3:8008/desk (only to look" in ran.out
    assert (toml.parent / "people" / "deputy.p12").exists()
    assert "Open https://10.0.0.1:8008/desk" in ran.out, "the witness takes no orders"
    assert max(len(line) for line in ran.out.splitlines() if str(toml.parent) not in line) <= 80


@pytest.mark.parametrize(
    ("name", "must"),
    [
        ("An\nna", "text on one line"),
        ("\x1b[2J", "text on one line"),
        ("x" * 61, "at most 60 characters long"),
        ("An\udcffa", "text in UTF-8"),
    ],
    ids=ascii,
)
def test_a_bad_name_is_refused_in_words(toml: Path, capsys: pytest.CaptureFixture[str], name: str, must: str) -> None:
    words = ["people", "add", "anna", "--deputy", "--name", name, "--address", "ntfy://word"]
    ran = flightmode(capsys, *words, "--no-greeting", "--config", str(toml))
    assert f"error FM502: --name must be {must}" in ran.err
    assert toml.read_text() == TOML
    assert [each.name for each in toml.parent.iterdir()] == ["flightmode.toml"]


class Owner:
    """The operator's directory, and what a node admits after `provision`."""

    def __init__(self, toml: Path) -> None:
        self.toml, self.home = toml, toml.parent
        authority = CertificateAuthority.create("shop")
        authority.save(self.home / "ca")
        authority.issue_node("wit", ["10.0.0.3"]).save(self.home / "nodes/wit/tls", "node")

    def adds_anna(self) -> str:
        """Return the fingerprint of the certificate in her file."""
        add_person(load_cluster_dir(self.toml), "anna", Person(name="Anna", deputy=True), ["ntfy://word"])
        path, password = hand_over_to_deputy(load_cluster_dir(self.toml), "anna")
        _, certificate, _ = load_key_and_certificates(path.read_bytes(), password.encode())
        assert certificate is not None
        return certificate.fingerprint(SHA256()).hex()

    def node(self) -> AccessControl:
        config, secrets = load_cluster_dir(self.toml).config, self.home / "on-the-node"
        secrets.mkdir(exist_ok=True)
        for path, content in load_host_bundle(config, self.toml, "wit").files.items():
            if path.startswith("secrets/"):
                write_private(secrets / Path(path).name, content)
        return build_access_control(config, None, secrets)

    def admitted(self, *fingerprints: str) -> list[bool]:
        kinds = [self.node().classify_certificate("deputy.anna", each) for each in fingerprints]
        assert set(kinds) <= {CallerKind.DEPUTY, CallerKind.ANYBODY}
        return [each is CallerKind.DEPUTY for each in kinds]


def test_a_removed_deputy_s_files_and_links_stay_void_if_she_is_added_again(toml: Path) -> None:
    owner = Owner(toml)
    unlisted = hand_over(toml.parent, "anna").fingerprint
    phone, laptop = owner.adds_anna(), owner.adds_anna()
    assert owner.admitted(unlisted, phone, laptop) == [False, True, True]
    assert owner.node().people == {"Anna": 0.0}
    with_anna, removed_s = toml.read_text(), time.time()
    remove_person(load_cluster_dir(toml), "anna")
    assert (owner.admitted(phone, laptop), owner.node().people) == ([False, False], {})
    assert not (toml.parent / "people" / "anna.p12").exists()
    toml.write_text(with_anna)
    write_private(toml.parent / "secrets" / "people-anna", "ntfy://word")
    assert owner.admitted(phone) == [False], "an old copy of flightmode.toml revives nothing"
    toml.write_text(TOML)
    new = owner.adds_anna()
    assert owner.admitted(phone, laptop, new) == [False, False, True]
    assert owner.node().people["Anna"] >= removed_s
    toml.write_text(TOML)
    assert owner.admitted(new) == [False], "deleting her table by hand shuts her out too"
    assert owner.admitted(new, owner.adds_anna()) == [False, True]


@pytest.mark.slow
def test_a_file_from_the_first_release_works_until_its_deputy_is_removed(toml: Path) -> None:
    owner = Owner(toml)
    toml.write_text(f"{TOML}[people.anna]\ndeputy = true\n")
    (toml.parent / "secrets").mkdir()
    write_private(toml.parent / "secrets" / "people-anna", "ntfy://word")
    old = hand_over(toml.parent, "anna").fingerprint
    assert owner.admitted(old) == [True]
    second = owner.adds_anna()
    assert owner.admitted(old, second) == [True, True]
    remove_person(load_cluster_dir(toml), "anna")
    assert owner.admitted(old, second, owner.adds_anna()) == [False, False, True]


@pytest.mark.slow
def test_a_damaged_list_admits_no_deputy_and_is_not_brought_to_the_nodes(toml: Path) -> None:
    owner = Owner(toml)
    file = owner.adds_anna()
    write_private(toml.parent / "secrets" / "admissions", "{")
    node = build_access_control(load_cluster_dir(toml).config, None, toml.parent / "secrets")
    assert (
        node.is_known_certificate("deputy.anna", file),
        node.is_known_certificate("operator", None),
    ) == (False, True)
    with pytest.raises(FileMissing, match="admissions is damaged"):
        owner.node()


def test_remove_says_that_the_nodes_do_not_know_yet(toml: Path, capsys: pytest.CaptureFixture[str]) -> None:
    add_person(load_cluster_dir(toml), "anna", Person(deputy=True), ["ntfy://word"])
    ran = flightmode(capsys, "people", "remove", "anna", "--config", str(toml))
    assert "is not shut out yet" in ran.out
    assert "flightmode provision" in ran.out


async def test_a_bot_with_a_webhook_is_found_among_the_addresses(toml: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    add_person(load_cluster_dir(toml), "anna", Person(name="Anna"), ["ntfy://word", "tgram://1:s3cret/77"])
    bot = TelegramServer()
    async with bot.serve() as url:
        monkeypatch.setattr(Telegram.__init__, "__defaults__", (url,))
        assert await find_broken_bot_buttons(load_cluster_dir(toml), ["anna"]) == {}
        bot.webhook = "https://shop.example/hook"
        found = await find_broken_bot_buttons(load_cluster_dir(toml), ["anna"])
    assert "button of Anna may not work: the Telegram bot has a webhook" in found["anna"]
