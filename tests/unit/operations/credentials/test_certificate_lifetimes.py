"""Certificates end with their CA, and the longer life gives an old disk nothing."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography import x509

from flightmode.errors import CertificateInvalid, FileMissing
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.init import reissue_certificates
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.nodes.reinstall import replace_old_certificate
from flightmode.pki import CertificateAuthority, app_certificates, authority, check_certificate
from flightmode.pki.certificate_checks import read_certificate
from flightmode.pki.revocation import update_revocation_list
from flightmode.pki.revoked_serials import REVOKED, read_serials
from tests.unit.operations.credentials.certificate_lifetimes_setup import PARTS, read_leaves


@pytest.fixture
def here(toml: Path) -> ClusterDir:
    toml.write_text(toml.read_text() + PARTS)
    return load_cluster_dir(toml)


def shorten(here: ClusterDir, folder: str) -> None:
    issuer = CertificateAuthority.load(here.home / ("ca" if folder == "operator" else "ca/apps"))
    (here.home / folder / "client.crt").write_bytes(issuer.issue_client("short", 825).certificate)


@pytest.mark.slow
def test_a_renewal_brings_new_keys_that_end_with_the_ca(here: ClusterDir) -> None:
    old = read_leaves(here)
    issue_certificates(here)
    new = read_leaves(here)
    ends = {read_certificate(here.home / each / "ca.crt").not_valid_after_utc for each in ("ca", "ca/apps")}
    assert all(min(ends) <= each.not_valid_after_utc <= max(ends) for each in new.values())
    assert all(each.public_key() != old[path].public_key() for path, each in new.items())


@pytest.mark.slow
def test_a_reinstall_revokes_what_the_proxy_and_the_entry_have_had(here: ClusterDir) -> None:
    first = read_leaves(here)
    issue_certificates(here)
    second = read_leaves(here)
    replace_old_certificate(here, "fra")
    paths = ("nodes/fra/tls/node.crt", "parts/fra/tls/client.crt", "entries/fra/tls/client.crt")
    revoked, new = read_serials(here.home / "secrets" / REVOKED), read_leaves(here)
    assert revoked == {each[path].serial_number for each in (first, second) for path in paths}
    assert new.keys() == first.keys()
    assert not revoked & {each.serial_number for each in new.values()}


def test_a_renewal_revokes_an_application_s_way_into_etcd(here: ClusterDir) -> None:
    tls = here.home / "apps/web/tls"
    CertificateAuthority.load(here.home / "ca").issue_client("web", 825).save(tls, "client")
    first = read_certificate(tls / "client.crt")
    issue_certificates(here)
    assert read_certificate(tls / "client.crt").issuer != first.issuer
    listed = x509.load_der_x509_crl(update_revocation_list(here.home) or b"")
    assert {each.serial_number for each in listed} == {first.serial_number}


def age_authorities(home: Path, days_left: float) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(authority, "CA_DAYS", days_left)
        for folder in (home / "ca", home / "ca/apps"):
            CertificateAuthority.load(folder).extend_life().save(folder)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("renew", [issue_certificates, lambda here: reissue_certificates(here.home)])
@pytest.mark.parametrize(("before", "after"), [(2000, 2000), (20, 3653), (-0.5, 3653)])
def test_a_renewal_extends_only_an_old_ca(
    here: ClusterDir, renew: Callable[[ClusterDir], object], before: float, after: int
) -> None:
    age_authorities(here.home, before)
    renew(here)
    for folder, stem in (("nodes/ams/tls", "node"), ("apps/web/tls", "client")):
        found = check_certificate(here.home / folder, stem)
        assert (round(found.days_left), found.expires_wall_s) == (after, found.authority_expires_wall_s)


@pytest.mark.slow
def test_machines_trust_each_other_while_the_extended_ca_is_rolled_out(here: ClusterDir) -> None:
    old, new = here.home / "old", here.home / "operator"
    age_authorities(here.home, 20)
    CertificateAuthority.load(here.home / "ca").issue_client("old").save(old, "client")
    issue_certificates(here)
    for one, other in ((old, new), (new, old)):
        subprocess.run(
            ["openssl", "verify", "-x509_strict", "-CAfile", one / "ca.crt", other / "client.crt"], check=True
        )


def test_an_expired_ca_issues_nothing(here: ClusterDir) -> None:
    age_authorities(here.home, -0.5)
    with pytest.raises(CertificateInvalid, match="authority expired"):
        app_certificates.renew_app_certificate(here.home, "web")


@pytest.mark.slow
def test_the_applications_ca_is_not_replaced_when_only_its_key_is_away(here: ClusterDir) -> None:
    shorten(here, "operator")
    old = read_leaves(here)
    trusted = (here.home / "ca/apps/ca.crt").read_bytes()
    (here.home / "ca/apps/ca.key").unlink()
    with pytest.raises(FileMissing):
        issue_certificates(here)
    assert read_leaves(here) == old
    assert app_certificates.read_apps_ca_certificates(here.home) == trusted


@pytest.mark.slow
def test_an_interruption_between_a_key_and_its_certificate_names_the_repair(here: ClusterDir) -> None:
    shorten(here, "operator")
    with pytest.raises(CertificateInvalid, match="init --renew"):
        check_certificate(here.home / "operator", "client")
    reissue_certificates(here.home)
    check_certificate(here.home / "operator", "client")
