"""The cache's passwords and certificates in the operator's directory."""

import hmac
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.app_machine_selection import cache_client_machines
from flightmode.config.derived.derived_values import cache_of
from flightmode.errors import BundleMissing
from flightmode.model.app.cache import (
    APP,
    CACHE_DATABASE,
    NODE,
    PEER_NAME,
    QUEUE,
    QUEUE_DATABASE,
    SECRET,
    STEERER,
    WATCHER,
    WATCHER_SECRET,
)
from flightmode.model.cluster.member import NodeKind
from flightmode.path_exists import path_exists
from flightmode.pki import CertificateAuthority, app_certificates, create_missing_secrets, read_secret
from flightmode.pki.passwords import BOTH
from flightmode.pki.private_files import APPS, read_private_text
from flightmode.provision.desired.desired_state import HostBundle

COMMON_NAME: Final = "flightmode/cache"
"""No machine or person can have a name with a slash, so the nodes' API knows no such caller."""


def account_password(home: Path, account: str) -> str:
    """Derive an account's password, which reveals no other.  Raises FileUnsafe, FileMissing."""
    create_missing_secrets(home / "secrets", (SECRET,))
    return derive_password(read_secret(home / "secrets", SECRET), account)


def derive_password(secret: str, account: str) -> str:
    """Derive an account's password from one value of the cache's secret."""
    return hmac.new(secret.encode(), account.encode(), "sha256").hexdigest()[:48]


def list_accepted_secrets(home: Path) -> list[str]:
    """Return the values whose passwords the servers accept.  During a renewal there are more."""
    current, path = read_secret(home / "secrets", SECRET), home / "secrets" / (SECRET + BOTH)
    several = read_private_text(path).split() if path_exists(path) else []
    return several if current in several else [current]


def cache_url(config: Config, home: Path) -> str:
    """Return `CACHE_URL`, which is the same on every application machine."""
    return _build_url(config, home, "", CACHE_DATABASE)


def queue_url(config: Config, home: Path) -> str:
    """Return `QUEUE_URL`: the cache's server, and a database from which nothing is evicted."""
    return _build_url(config, home, QUEUE, QUEUE_DATABASE)


def _build_url(config: Config, home: Path, account: str, database: int) -> str:
    return f"redis://{account}:{account_password(home, APP)}@127.0.0.1:{config.cache.port}/{database}"


def cache_machines(config: Config) -> tuple[str, ...]:
    """Return the machines that have any part of the cache."""
    nodes = () if cache_of(config) is None else config.nodes
    return tuple(dict.fromkeys((*nodes, *cache_client_machines(config))))


def cache_tls_dir(home: Path, machine: str) -> Path:
    """Return the directory with that machine's certificate for the cache."""
    return home / "cache" / machine / "tls"


def issue_cache_certificates(config: Config, home: Path) -> None:
    """Issue a new certificate for every machine.  Raises FileMissing if the CA is not here."""
    for machine in cache_machines(config):
        _issue_certificate(home, machine)


def _issue_certificate(home: Path, machine: str) -> None:
    """The applications' CA signs it, so that it gives no access to etcd."""
    apps, cluster = (app_certificates.load_or_create_apps_ca(home), CertificateAuthority.load(home / "ca"))
    leaf = apps.issue_peer(COMMON_NAME, (PEER_NAME,))
    tls = cache_tls_dir(home, machine)
    replace(leaf, authority=cluster.trusted_ca_pem, apps_authority=apps.trusted_ca_pem).save(tls, "client")


def add_cache_credentials(config: Config, home: Path, machine: str, bundle: HostBundle) -> HostBundle:
    """Add the credentials of the machine's cache, and those of a node's steward."""
    secrets = cache_secrets(config, home, config.nodes[machine].kind) if machine in config.nodes else {}
    return replace(bundle, files={**bundle.files, **secrets}, cache=read_cache_credentials(config, home, machine))


def read_cache_credentials(config: Config, home: Path, machine: str) -> dict[str, bytes]:
    """Return that machine's TLS files by path, and its passwords by account.

    During a renewal, `ACCOUNT.both` has all passwords that the account accepts.

    Raises BundleMissing, FileMissing, FileUnsafe.
    """
    if machine not in cache_machines(config):
        return {}
    tls, node = cache_tls_dir(home, machine), config.nodes.get(machine)
    if not path_exists(tls / "client.crt"):
        if not path_exists(home / "ca" / "ca.key"):
            raise BundleMissing(f"{tls} has no certificate, and issuing one needs {home}/ca")
        _issue_certificate(home, machine)
    accounts = [WATCHER] if node is None else [WATCHER, STEERER]
    accounts += [APP, NODE] if node is not None and node.kind is NodeKind.DATABASE else []
    passwords = {account: account_password(home, account) for account in accounts}
    if len(accepted := list_accepted_secrets(home)) > 1:
        for account in accounts:
            passwords[account + BOTH] = " ".join(derive_password(x, account) for x in accepted)
    return {
        # The cluster's CA lets the stewards in, with their nodes' certificates.
        "tls/ca.crt": (tls / APPS).read_bytes() + (tls / "ca.crt").read_bytes(),
        "tls/peer.pem": (tls / "client.crt").read_bytes() + (tls / "client.key").read_bytes(),
        **{key: text.encode() for key, text in passwords.items()},
    }


def cache_secrets(config: Config, home: Path, kind: NodeKind) -> dict[str, bytes]:
    """Return the steward's password, and for a database node the secret that `regain` needs."""
    if cache_of(config) is None:
        return {}
    found = {WATCHER_SECRET: account_password(home, WATCHER)}
    if kind is NodeKind.DATABASE:
        found[SECRET] = read_secret(home / "secrets", SECRET)
        if path_exists(both := home / "secrets" / (SECRET + BOTH)):
            found[both.name] = read_private_text(both)
    return {f"secrets/{name}": f"{text}\n".encode() for name, text in found.items()}
