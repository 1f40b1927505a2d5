"""The setup that `test_certificate_lifetimes.py` shares with other tests."""

from cryptography import x509

from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.pki.certificate_checks import read_certificate

PARTS = """
[provision.apps.web]
host = "10.0.0.9"
[cache]
memory_mb = 64
[entry]
domains = ["shop.example.org"]
machines = ["ams", "fra"]
addresses = { ams = ["203.0.113.1"], fra = ["203.0.113.2"] }
"""


def read_leaves(here: ClusterDir) -> dict[str, x509.Certificate]:
    """Return all certificates but the CAs', also those that only `provision` issues."""
    for name in here.machines:
        load_desired_host(here, name)
    paths = (each for each in here.home.rglob("*.crt") if each.stem not in ("ca", "apps"))
    return {str(each.relative_to(here.home)): read_certificate(each) for each in paths}
