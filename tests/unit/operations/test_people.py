"""The people who get alerts: flightmode.toml has their names, and secret files their addresses."""

from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization.pkcs12 import load_key_and_certificates

from flightmode.config.people import Person
from flightmode.errors import AddressWrong, RequestWrong
from flightmode.operations.local.cluster_dir import place
from flightmode.operations.people import add_person, addresses_of, handed_over, remove_person
from flightmode.pki import Authority
from tests.unit.commands import flightmode

TOML = """# my cluster
[cluster]
name = "shop"
[nodes.ams]
host = "10.0.0.1"
[nodes.fra]
host = "10.0.0.2"
[nodes.wit]
kind = "witness"
host = "10.0.0.3"
"""


@pytest.fixture
def toml(tmp_path: Path) -> Path:
    path = tmp_path / "flightmode.toml"
    path.write_text(TOML)
    return path


def test_a_person_is_in_the_file_and_their_token_is_not(toml: Path) -> None:
    add_person(place(toml), "anna", Person(name="Anna", deputy=True), ["ntfy://s3cret-word"])
    here = place(toml)
    assert here.config.people == {"anna": Person(name="Anna", deputy=True)}
    assert "s3cret" not in toml.read_text()
    assert toml.read_text().startswith(TOML)
    (secret,) = (toml.parent / "secrets").iterdir()
    assert (secret.name, secret.stat().st_mode & 0o777) == ("people-anna", 0o600)
    assert addresses_of(here, "anna") == ["ntfy://s3cret-word"]


def test_who_is_added_again_is_changed_and_keeps_their_turn(toml: Path) -> None:
    for who in ("jo", "anna", "jo"):
        add_person(place(toml), who, Person(name=who.title()), ["ntfy://word"])
    assert list(place(toml).config.people) == ["jo", "anna"]


@pytest.mark.parametrize(
    ("key", "addresses", "error"),
    [
        ("anna", [], AddressWrong),
        ("anna", ["ntfy://word", "pover://half"], AddressWrong),
        ("../anna", ["ntfy://word"], RequestWrong),
    ],
)
def test_with_a_mistake_nothing_is_written(
    toml: Path, key: str, addresses: list[str], error: type[Exception]
) -> None:
    with pytest.raises(error):
        add_person(place(toml), key, Person(), addresses)
    assert toml.read_text() == TOML
    assert [each.name for each in toml.parent.iterdir()] == ["flightmode.toml"]


def test_who_is_removed_is_forgotten(toml: Path) -> None:
    add_person(place(toml), "jo", Person(), ["ntfy://word"])
    remove_person(place(toml), "jo")
    assert place(toml).config.people == {}
    assert list((toml.parent / "secrets").iterdir()) == []
    with pytest.raises(RequestWrong, match="it lists nobody"):
        remove_person(place(toml), "jo")


def test_a_deputy_s_certificate_opens_nothing_in_etcd(toml: Path) -> None:
    """It is signed by the authority that only the nodes' API trusts."""
    Authority.create("shop").save(toml.parent / "ca")
    path, password = handed_over(place(toml), "anna")
    assert path.stat().st_mode & 0o777 == 0o600
    key, certificate, known = load_key_and_certificates(path.read_bytes(), password.encode())
    assert key is not None
    assert certificate is not None
    assert "deputy.anna" in certificate.subject.rfc4514_string()
    assert certificate.issuer != known[0].subject
    apps = Authority.load(toml.parent / "ca" / "apps")
    certificate.verify_directly_issued_by(apps.certificate)


def test_whoever_is_called_deputy_is_one_and_gets_the_half_page(
    toml: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    Authority.create("shop").save(toml.parent / "ca")
    words = ["people", "add", "deputy", "--name", "Anna", "--address", "ntfys://push.invalid/word"]
    ran = flightmode(capsys, *words, "--no-greeting", "--config", str(toml))
    assert ran.status == 0, ran.err
    assert place(toml).config.people == {"deputy": Person(name="Anna", deputy=True)}
    assert "For Anna. Send the file" in ran.out
    assert "https://10.0.0.3:8008/desk" in ran.out
    assert (toml.parent / "people" / "deputy.p12").exists()
