"""The setup that `test_revocation.py` shares with other tests."""

from pathlib import Path

from cryptography import x509

from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.pki.certificate_checks import read_certificate
from flightmode.provision.desired.desired_state import DesiredFile

LIST, SERIALS = "/etc/flightmode/etcd-tls/retired.crl", "/etc/flightmode/secrets/revoked-certificates"


def read_serial(toml: Path, name: str) -> int:
    return read_certificate(toml.parent / "nodes" / name / "tls" / "node.crt").serial_number


def list_files(toml: Path, name: str) -> dict[str, DesiredFile]:
    return {each.path: each for each in load_desired_host(load_cluster_dir(toml), name).files}


def read_revoked(toml: Path, name: str) -> set[int]:
    """Return what that node refuses.  etcd and the API must agree."""
    files = list_files(toml, name)
    at_api = {int(each, 16) for each in files[SERIALS].content.split()} if SERIALS in files else set()
    assert at_api == {each.serial_number for each in x509.load_der_x509_crl(files[LIST].content)}
    return at_api
