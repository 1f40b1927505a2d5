"""Tests which machine gets which file of the web entry, and which files are refused."""

from pathlib import Path

import pytest
import tomlkit

from flightmode.errors import FlightmodeError
from flightmode.model.web.entry_controller_settings import PAGE_BYTES
from flightmode.operations.credentials.rebuild_operator_directory import rebuild_cluster_dir
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.init import reissue_certificates
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.rollout.trust_new_ca import with_ca_files_only
from flightmode.parts.entry.haproxy.provision.files import entry_tls_dir
from flightmode.parts.entry.provision.operator_files import find_file_problems
from flightmode.pki import CertificateAuthority, check_certificate, write_private
from flightmode.pki.certificate_checks import extract_certificates, is_signed_by_cluster_ca
from flightmode.provision.desired.desired_state import HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import list_expiry_warnings, load_host_bundle
from tests.unit.commands import flightmode

DOMAIN = "shop.example.org"
KEY = "hmac-sha256:flightmode:c2VjcmV0c2VjcmV0c2VjcmV0"


def certificate_for(domain: str) -> bytes:
    leaf = CertificateAuthority.create("site").issue_peer(domain, [domain])
    return leaf.key + leaf.certificate


@pytest.fixture
def site(toml: Path) -> Path:
    """A cluster whose database nodes are entries, with all optional files."""
    document, home = tomlkit.parse(toml.read_text()), toml.parent
    document["entry"] = {
        "domains": [DOMAIN],
        "certificate": "own",
        "maintenance_page": "down.html",
        "dns": {"provider": "rfc2136", "zones": ["example.org"], "server": "127.0.0.1"},
    }
    toml.write_text(tomlkit.dumps(document))
    (home / "down.html").write_bytes("\ufeff<p>Gleich zurück</p>\r\n".encode())
    write_private(home / "secrets/dns", KEY)
    write_private(home / "secrets/entry-ca", b"roots\r\n" + CertificateAuthority.create("root").pem)
    write_private(home / "secrets/entry-certificate", certificate_for(DOMAIN))
    return toml


def bundle(toml: Path, name: str) -> HostBundle:
    return load_host_bundle(load_cluster_dir(toml).config, toml, name)


def test_nodes_get_the_newest_secrets_and_only_entries_get_the_site_s_key(site: Path) -> None:
    reissue_certificates(site.parent)
    assert not [*site.parent.glob("nodes/*/secrets/entry-certificate")]
    write_private(site.parent / "secrets/dns", f"{KEY}AAAA")
    ams, wit = bundle(site, "ams"), bundle(site, "wit")
    assert ams.files["secrets/dns"] == f"{KEY}AAAA\n".encode()
    assert "secrets/dns" not in wit.files
    for each in (ams, wit):
        assert each.files["secrets/entry-ca"].startswith(b"-----BEGIN CERTIFICATE")
        assert "secrets/entry-certificate" not in each.files
    assert wit.entry == {}
    assert ams.entry["maintenance.html"] == "<p>Gleich zurück</p>\n".encode()
    assert ams.entry["certificate.pem"].startswith(b"-----BEGIN CERTIFICATE")


@pytest.mark.slow
def test_an_entry_keeps_its_certificate_until_it_is_renewed(site: Path) -> None:
    def certificate() -> bytes:
        return bundle(site, "ams").entry["tls/client.crt"]

    first, tls = certificate(), entry_tls_dir(site.parent, "ams")
    assert check_certificate(tls, "client").name == "entry.ams"
    assert not is_signed_by_cluster_ca(tls, "client")
    assert certificate() == first
    CertificateAuthority.load(site.parent / "ca/apps").issue_client("entry.ams", days=3).save(tls, "client")
    assert "of the entry on ams expires" in list_expiry_warnings(load_cluster_dir(site).config, site, ["ams"])[0]
    issue_certificates(load_cluster_dir(site))
    assert list_expiry_warnings(load_cluster_dir(site).config, site, ["ams"]) == []
    second = certificate()
    reissue_certificates(site.parent)
    assert certificate() != second
    host = with_ca_files_only(build_desired_host(load_cluster_dir(site).config, "ams", bundle(site, "ams")))
    kept = {Path(each.path).name for each in host.files if "/entry/tls/" in each.path}
    assert kept == {"ca.crt", "apps.crt"}


WRONG = (
    ("down.html", None, "can't be read"),
    ("down.html", b" \n", "is empty"),
    ("down.html", b"zur\xfcck", "save the file as UTF-8"),
    ("down.html", b"x" * (PAGE_BYTES + 1), "the limit is"),
    ("secrets/dns", None, "credentials for rfc2136"),
    ("secrets/dns", b"hunter2", "TSIG"),
    ("secrets/entry-ca", b"hunter2", "in PEM"),
    ("secrets/entry-certificate", None, "is missing"),
    ("secrets/entry-certificate", certificate_for("other.example.org"), "not valid for shop"),
)


@pytest.mark.slow
def test_check_and_provision_refuse_a_wrong_file_alike(site: Path, capsys: pytest.CaptureFixture[str]) -> None:
    config, home = load_cluster_dir(site).config, site.parent
    for path, content, words in WRONG:
        right = (home / path).read_bytes()
        (home / path).unlink()
        if content is not None:
            write_private(home / path, content)
        with pytest.raises(FlightmodeError, match=words) as refused:
            load_host_bundle(config, site, "ams")
        told = f"{refused.value.message} {refused.value.hint_text}"
        assert path in told
        assert "hunter2" not in told
        assert [e.message for e in find_file_problems(config, home)] == [refused.value.message]
        write_private(home / path, right)
    (home / "down.html").unlink()
    ran = flightmode(capsys, "check", "--config", site)
    assert ran.status == 78
    assert "entry.maintenance_page" in ran.out


def test_a_machine_needs_none_of_the_operator_s_files(
    site: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert "web entry can be used" in flightmode(capsys, "check", "--config", site).out
    (tmp_path / "flightmode.toml").write_text(site.read_text())
    (tmp_path / "tls").mkdir()
    assert flightmode(capsys, "check", "--config", tmp_path / "flightmode.toml").status == 0


@pytest.mark.slow
def test_a_lost_directory_is_regained_with_the_entry_s_files(site: Path, tmp_path: Path) -> None:
    document, before = tomlkit.parse(site.read_text()), bundle(site, "ams")
    document["tls"], document["secrets"] = {"directory": "tls"}, {"directory": "secrets"}
    files = {**before.files, **{f"entry/{path}": each for path, each in before.entry.items()}}
    for path, content in {**files, "flightmode.toml": tomlkit.dumps(document).encode()}.items():
        (tmp_path / "etc" / path).parent.mkdir(parents=True, exist_ok=True)
        write_private(tmp_path / "etc" / path, content)
    made = rebuild_cluster_dir(load_cluster_dir(tmp_path / "etc/flightmode.toml"), "ams", tmp_path / "regained")
    after = bundle(made.path, "fra")
    assert after.files["secrets/dns"] == before.files["secrets/dns"]
    for name in ("maintenance.html", "certificate.pem"):
        assert after.entry[name] == before.entry[name]
    assert before.entry["tls/apps.crt"] in after.entry["tls/apps.crt"]


def test_logs_says_where_an_entry_s_log_is(site: Path, capsys: pytest.CaptureFixture[str]) -> None:
    ran = flightmode(capsys, "logs", "--entry", "--node", "wit", "--config", site, "--json")
    assert "choose from: ams, fra" in ran.error["message"]


@pytest.mark.slow
def test_check_warns_of_a_private_authority_and_accepts_an_untested_provider(
    site: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    site.write_text(site.read_text().replace('"rfc2136"', '"namecom"').replace('server = "127.0.0.1"', ""))
    write_private(site.parent / "secrets/dns", "token")
    ran = flightmode(capsys, "check", "--config", site)
    assert (ran.status, '"namecom" is not tested' in ran.out) == (0, True)
    assert "no public authority has signed" in ran.out


@pytest.mark.slow
def test_nodes_trust_the_old_and_the_new_private_certificate_and_get_no_key(site: Path) -> None:
    path = site.parent / "secrets/entry-certificate"
    (site.parent / "secrets/entry-ca").unlink()
    old, new = path.read_bytes(), certificate_for(DOMAIN)
    assert bundle(site, "wit").files["secrets/entry-ca"] == extract_certificates(old.decode())
    write_private(path, new)
    assert bundle(site, "wit").files["secrets/entry-ca"] == extract_certificates((old + new).decode())
