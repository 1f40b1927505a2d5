"""Keeps the cluster's own CAs out of logins by certificate.

Such a login takes the certificate's name as the role, and reads no revocation list.  So the certificate of any
machine, also of one that has left, would open the role with its name.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path

from flightmode.config import Config
from flightmode.model.hosts.config_referenced_file import NamedFile
from flightmode.pki import extract_public_keys
from flightmode.pki.private_files import APPS, CLIENTS
from flightmode.provision.desired.desired_state import ETC


def read_client_cas(config: Config, home: Path, ours: bytes) -> dict[str, bytes]:
    """Return PostgreSQL's file with the CAs of the user's clients, if there are any.

    PostgreSQL rejects an unknown certificate, whatever the password.  So ours stay while a certificate opens nothing.
    """
    theirs, harmless = home / CLIENTS, b"" if _has_certificate_logins(config) else ours
    return {f"tls/{CLIENTS}": harmless + theirs.read_bytes()} if theirs.exists() else {}


def list_client_ca_problems(config: Config, home: Path, ours: bytes, named: Iterable[NamedFile]) -> Iterator[str]:
    """Describe the rules that lack a CA of the user's own.  Each sentence continues after a node's name."""
    if _has_certificate_logins(config):
        path = home / CLIENTS
        theirs = extract_public_keys(path.read_bytes() if path.exists() else b"")
        if not theirs or theirs & extract_public_keys(ours):
            yield _describe_problem("postgres.hba", str(path))
    if any(rule.method == "cert" for rule in config.proxy.hba):
        for file in (each for each in named if each.keys == ("proxy", "tls_client_ca")):
            is_installed = file.written.startswith(ETC) and file.written.endswith(("tls/ca.crt", f"tls/{APPS}"))
            if is_installed or extract_public_keys(file.content or b"") & extract_public_keys(ours):
                yield _describe_problem("proxy.hba", "a file that proxy.tls_client_ca names")


def _has_certificate_logins(config: Config) -> bool:
    return any(rule.method == "cert" for rule in config.postgres.hba)


def _describe_problem(rules: str, place: str) -> str:
    return (
        f'needs a CA of your own for method = "cert" in {rules}. With the cluster\'s CA, each machine could log in '
        f"as the role with its name. Put only your clients' CA into {place}, or choose another method"
    )
