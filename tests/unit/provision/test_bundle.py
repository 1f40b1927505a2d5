"""Tests which files of the operator's directory a host gets, and which certificates are refused."""

from pathlib import Path

import pytest
from cryptography import x509

from flightmode.config import Config, parse_config
from flightmode.errors import BundleMissing, CertificateInvalid
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.pki import CertificateAuthority, app_certificates
from flightmode.provision.desired.nftables import render_node_firewall
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import list_expiry_warnings, load_host_bundle, new_passphrase_warning
from tests.unit.commands import flightmode

NAMES = ("ams", "fra", "wit", "web")


@pytest.fixture
def toml(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Path:
    home = tmp_path / "cluster"
    assert flightmode(capsys, "init", home).status == 0
    path = home / "flightmode.toml"
    path.write_text(f'{path.read_text()}\n[provision.apps.web]\nhost = "10.0.0.9"\n')
    return path


def config_of(toml: Path) -> Config:
    return parse_config(toml.read_text(), name="it")


def test_an_application_s_host_gets_a_certificate_the_first_time_and_no_node_s(toml: Path) -> None:
    first = load_host_bundle(config_of(toml), toml, "web").files
    assert set(first) == {
        "flightmode.toml",
        "tls/apps.crt",
        "tls/ca.crt",
        "tls/client.crt",
        "tls/client.key",
        "secrets/app",
    }
    assert load_host_bundle(config_of(toml), toml, "web").files == first


@pytest.mark.parametrize("name", ["ams", "wit"])
def test_a_node_of_an_existing_cluster_gets_certificates_for_browsers_without_a_restart(toml: Path, name: str) -> None:
    config = config_of(toml)
    host = build_desired_host(config, name, load_host_bundle(config, toml, name))
    (file,) = (file for file in host.files if file.path.endswith("browser.crt"))
    assert (file.path, file.restarts) == ("/etc/flightmode/tls/browser.crt", ())
    assert len(x509.load_pem_x509_certificates(file.content)) == 5
    assert load_host_bundle(config, toml, name).files["tls/browser.crt"] == file.content


def test_clients_of_an_adopted_server_are_vouched_for_on_database_nodes(toml: Path) -> None:
    (toml.parent / "clients.crt").write_text("theirs\n")
    ams, wit = (build_desired_host(config_of(toml), n, load_host_bundle(config_of(toml), toml, n)) for n in NAMES[::2])
    files = {file.path: file.content for file in ams.files}
    ours = files["/etc/flightmode/tls/ca.crt"]
    assert files["/etc/flightmode/tls/clients.crt"] == ours + b"theirs\n"
    assert "/etc/flightmode/etcd-tls/clients.crt" not in files, "nor does etcd ask it"
    assert not any(file.path.endswith("clients.crt") for file in wit.files)


def test_without_the_authority_nobody_gets_a_first_certificate(toml: Path) -> None:
    (toml.parent / "ca" / "ca.key").unlink()
    with pytest.raises(BundleMissing, match="web has no certificate"):
        load_host_bundle(config_of(toml), toml, "web")


@pytest.mark.slow
def test_certificates_that_end_soon_are_named_before_anything_is_done(toml: Path) -> None:
    config, home = config_of(toml), toml.parent
    for name in NAMES:
        load_host_bundle(config, toml, name)
    assert list_expiry_warnings(config, toml, NAMES) == []
    authority = CertificateAuthority.load(home / "ca")
    authority.issue_node("fra", ["10.0.0.2"], days=10).save(home / "nodes/fra/tls", "node")
    authority.issue_client("web", days=3).save(home / "apps/web/tls", "client")
    assert list_expiry_warnings(config, toml, NAMES) == [
        "the certificate of fra expires in 10 days",
        "the certificate of web expires in 3 days",
    ]
    assert list_expiry_warnings(config, toml, ["ams"]) == []


def test_what_the_hint_says_makes_all_of_them_new(toml: Path) -> None:
    config, home = config_of(toml), toml.parent
    authority = CertificateAuthority.load(home / "ca")
    authority.issue_node("ams", ["10.0.0.1"], days=-1).save(home / "nodes/ams/tls", "node")
    authority.issue_client("web", days=-1).save(home / "apps/web/tls", "client")
    with pytest.raises(CertificateInvalid) as refused:
        list_expiry_warnings(config, toml, ["ams"])
    assert refused.value.hint_text == f"flightmode certs renew --config {toml}"
    issue_certificates(load_cluster_dir(toml))
    assert list_expiry_warnings(config, toml, NAMES) == []


@pytest.mark.slow_but_first
@pytest.mark.parametrize("host", ["10.0.0.5", "fd00:0::5"])
def test_a_certificate_for_another_address_is_brought_to_nobody_until_what_the_hint_says(
    toml: Path, capsys: pytest.CaptureFixture[str], host: str
) -> None:
    """The other nodes would refuse that certificate.  An IPv6 address has several spellings."""
    toml.write_text(toml.read_text().replace('"10.0.0.2"', f'"{host}"'))
    assert list_expiry_warnings(config_of(toml), toml, ["ams", "wit"]) == []
    with pytest.raises(CertificateInvalid, match=f"nodes/fra/tls is not valid for {host}, ") as refused:
        list_expiry_warnings(config_of(toml), toml, ["ams", "fra"])
    assert flightmode(capsys, *refused.value.hint_text.split()[1:]).status == 0
    assert list_expiry_warnings(config_of(toml), toml, NAMES[:3]) == []


@pytest.mark.slow
def test_whoever_edits_the_host_of_an_installed_node_is_led_to_the_one_recipe(
    toml: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (toml.parent / "known_hosts").touch()
    toml.write_text(toml.read_text().replace('"10.0.0.2"', '"10.0.0.7"'))
    with pytest.raises(CertificateInvalid) as refused:
        list_expiry_warnings(config_of(toml), toml, ["fra"])
    assert "--by NEW=" in flightmode(capsys, *refused.value.hint_text.split()[1:]).out
    warning, _ = flightmode(capsys, "init", toml.parent, "--renew", "--json").json["next"]
    for said in (refused.value.message, warning):
        assert "put 10.0.0.2 back" in said
        assert "flightmode node replace fra --by NEW=10.0.0.7" in said


def test_a_certificate_that_is_over_is_brought_to_nobody(toml: Path) -> None:
    config, home = config_of(toml), toml.parent
    authority = CertificateAuthority.load(home / "ca")
    authority.issue_node("ams", ["10.0.0.1"], days=-1).save(home / "nodes/ams/tls", "node")
    with pytest.raises(CertificateInvalid, match=r"node.crt expired on"):
        list_expiry_warnings(config, toml, ["ams"])


def test_an_application_s_certificate_from_the_cluster_s_ca_is_replaced_and_etcd_refuses_it(toml: Path) -> None:
    """Version 0.1.0 issued such certificates, and a restore may begin with its directory."""
    config, home = config_of(toml), toml.parent
    certificate = home / "apps/web/tls/client.crt"
    CertificateAuthority.load(home / "ca").issue_client("web").save(certificate.parent, "client")
    old_serial = x509.load_pem_x509_certificate(certificate.read_bytes()).serial_number
    app_certificates.replace_certificates_with_etcd_access(home, ["web"])
    assert not app_certificates.has_etcd_access(home, "web")
    replaced = certificate.read_bytes()
    app_certificates.replace_certificates_with_etcd_access(home, ["web"])
    assert certificate.read_bytes() == replaced
    after = load_host_bundle(config, toml, "ams")
    assert "10.0.0.9 } tcp dport { 2379 }" not in render_node_firewall(config, "ams")
    assert [revoked.serial_number for revoked in x509.load_der_x509_crl(after.retired or b"")] == [old_serial]
    files = {file.path: file for file in build_desired_host(config, "ams", after).files}
    unit = files["/etc/systemd/system/flightmode-etcd.service"].content.decode()
    assert "--client-crl-file=/etc/flightmode/etcd-tls/retired.crl" in unit
    assert files["/etc/flightmode/etcd-tls/retired.crl"].owned.owner == "flightmode:flightmode"
    assert "/etc/flightmode/etcd-tls/apps.crt" not in files, "etcd would trust applications"


def test_whoever_gets_a_passphrase_is_told_once_to_keep_a_copy(toml: Path) -> None:
    assert new_passphrase_warning(config_of(toml), toml) is None, "there are no backups"
    section = '\n[backup]\nkind = "directory"\npath = "/srv/backups"\n'
    toml.write_text(toml.read_text() + section)
    told = new_passphrase_warning(config_of(toml), toml)
    assert told is not None
    assert str(toml.parent / "secrets" / "backup-passphrase") in told
    load_host_bundle(config_of(toml), toml, "ams")
    assert new_passphrase_warning(config_of(toml), toml) is None


def test_a_login_by_certificate_needs_a_ca_that_is_not_ours(toml: Path) -> None:
    toml.write_text(f'{toml.read_text()}\n[[postgres.hba]]\naddress = "all"\nmethod = "cert"\n')
    theirs, ours = CertificateAuthority.create("theirs").pem, (toml.parent / "ca/ca.crt").read_bytes()
    for content in (b"", theirs + ours, theirs):
        assert "needs a CA of your own" in str(load_host_bundle(config_of(toml), toml, "ams").conflicts)
        (toml.parent / "clients.crt").write_bytes(content)
    bundle = load_host_bundle(config_of(toml), toml, "ams")
    assert (bundle.conflicts, bundle.files["tls/clients.crt"]) == ((), theirs)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("path", ["ca/ca.crt", "/etc/flightmode/tls/ca.crt", "theirs/ca.crt"])
def test_the_proxy_takes_no_ca_of_ours_for_logins(toml: Path, path: str) -> None:
    CertificateAuthority.create("theirs").save(toml.parent / "theirs")
    proxy = f'\n[proxy]\ntls_cert = "a"\ntls_key = "b"\ntls_client_ca = "{path}"\n'
    rule = '[[proxy.hba]]\ntype = "hostssl"\nmethod = "cert"\n'
    toml.write_text(toml.read_text() + proxy + rule)
    assert bool(load_host_bundle(config_of(toml), toml, "ams").conflicts) == (path != "theirs/ca.crt")
