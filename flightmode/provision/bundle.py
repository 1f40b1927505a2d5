"""Reads a host's files from the directory of `flightmode init`, and creates missing ones."""

from collections.abc import Iterable
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

from flightmode.config import Config
from flightmode.config.app import app_machines
from flightmode.config.site import CERTIFICATE_SECRET, entry_machines
from flightmode.errors import BundleMissing, CertificateInvalid, typed
from flightmode.model import status_page
from flightmode.model.member import NodeKind
from flightmode.model.order_keys import ORDER_KEY
from flightmode.model.plural import counted
from flightmode.model.text_file import decoded
from flightmode.notify.addresses import HEARTBEAT_SECRET, people_secret
from flightmode.parts.app.provision.environment import environment_of
from flightmode.parts.cache.provision.bundle import (
    cache_machines,
    cache_secrets,
    cache_tls,
    files_of_cache,
)
from flightmode.parts.entry.provision.bundle import files_of_entry, secrets_of_nodes, tls_of
from flightmode.parts.staging.provision.password import describe_staging_site
from flightmode.pki import (
    SECRETS,
    Standing,
    applications,
    check_certificate,
    make_secrets,
    private_text,
)
from flightmode.pki.admissions import ADMISSIONS, read_admissions
from flightmode.pki.files import APPS, CLIENTS
from flightmode.pki.node_parts import read_part_certificates
from flightmode.pki.order_keys import provide_order_keys
from flightmode.pki.passwords import API_TOKEN, read_secret
from flightmode.pki.renewal_hint import renewable
from flightmode.provision.desired import Bundle
from flightmode.provision.logins import files_of_logins
from flightmode.provision.named_files import read_named_files
from flightmode.provision.node_secrets import OF_THE_ENTRY
from flightmode.repository.settings import PASSPHRASE, RENEWALS, all_secrets
from flightmode.repository.status_bucket import key_in

APP_SECRET = "app"


def bundle_of(config: Config, toml: Path, name: str) -> Bundle:
    """The files of one host, below /etc/flightmode.

    An application's host gets a certificate of its own the first time it is asked for.
    Raises BundleMissing, FileUnsafe, EntryFileWrong, AppSecretsWrong.
    """
    home = toml.parent
    own = _app(config, toml, name) if name in config.provision.apps else _node(config, toml, name)
    if name in app_machines(config):
        own = replace(own, environment=environment_of(config, home))
    if name in config.nodes and config.nodes[name].kind is NodeKind.DATABASE:
        own = replace(own, parts=read_part_certificates(home, name))
    own = replace(own, cache=files_of_cache(config, home, name))
    own = replace(own, named=read_named_files(config, toml, name))
    if name in entry_machines(config):
        own = replace(own, staging=describe_staging_site(config, home))
    return replace(own, entry=files_of_entry(config, home, name))


def _node(config: Config, toml: Path, name: str) -> Bundle:
    home = toml.parent
    mine = home / "nodes" / name
    files = {f"tls/{path.name}": path.read_bytes() for path in sorted((mine / "tls").glob("*"))}
    if not {"tls/ca.crt", "tls/node.crt", "tls/node.key"} <= files.keys():
        text = f"{mine}/tls must contain ca.crt, node.crt and node.key"
        raise BundleMissing(text, hint=f"flightmode init {typed(home)} --renew")
    apps = applications.public_part(home)
    if apps is not None:
        files[f"tls/{APPS}"] = apps
    files |= {
        f"secrets/{path.name}": path.read_bytes()
        for path in sorted((mine / "secrets").glob("*"))
        # The operator edits these in secrets/, so a node's copy may be outdated.
        if path.name not in (*OF_THE_ENTRY, CERTIFICATE_SECRET, API_TOKEN, ORDER_KEY)
    }
    if config.nodes[name].kind is NodeKind.DATABASE:
        # `init` gave this node no passwords if flightmode.toml named it as the witness then.
        shared = (home / "secrets" / each for each in SECRETS if f"secrets/{each}" not in files)
        files |= {f"secrets/{path.name}": path.read_bytes() for path in shared if path.exists()}
        files |= _of_backups(config, home / "secrets") | _of_clients(home, files["tls/ca.crt"])
        files |= files_of_logins(config, home) | _read_token(config, home / "secrets")
        files[f"secrets/{ORDER_KEY}"] = provide_order_keys(home).render_file().encode()
    files |= _of_alerts(config, home / "secrets")
    files |= secrets_of_nodes(config, home, config.nodes[name].kind)
    files |= cache_secrets(config, home, config.nodes[name].kind)
    files |= _of_status_page(config, home / "secrets")
    return Bundle(
        {"flightmode.toml": decoded(toml.read_bytes()).encode(), **files},
        frozenset(app for app in config.provision.apps if applications.reaches_etcd(home, app)),
        applications.retired(home),
    )


def _read_token(config: Config, secrets: Path) -> dict[str, bytes]:
    """Return the API's token, if the cluster has one.  It is only created on request."""
    if config.api.asks_for_token:
        make_secrets(secrets, (API_TOKEN,))
    if not (config.api.token and (secrets / API_TOKEN).exists()):
        return {}
    return {f"secrets/{API_TOKEN}": (secrets / API_TOKEN).read_bytes()}


def _of_clients(home: Path, ours: bytes) -> dict[str, bytes]:
    """Add the adopted server's client CAs.

    PostgreSQL rejects an unknown certificate, whatever the password.
    """
    theirs = home / CLIENTS
    return {f"tls/{CLIENTS}": ours + theirs.read_bytes()} if theirs.exists() else {}


def _of_backups(config: Config, secrets: Path) -> dict[str, bytes]:
    """Return the storage keys, which the operator provides, and the passphrase, which is generated.

    Raises BundleMissing, FileUnsafe.
    """
    if config.backup.kind is None:
        return {}
    make_secrets(secrets, (PASSPHRASE,))
    found = {}
    renewals = (RENEWALS,) if (secrets / RENEWALS).exists() else ()
    for name in (*renewals, *all_secrets(config.backup.kind)):
        if not (secrets / name).exists():
            text = f"{secrets / name} is missing: the key for the backup storage"
            raise BundleMissing(text, hint=f"sensible-editor {secrets / name}")
        found[f"secrets/{name}"] = f"{private_text(secrets / name)}\n".encode()
    return found


def _of_status_page(config: Config, secrets: Path) -> dict[str, bytes]:
    """Return the key of the page's bucket, which every node gets.  Raises as `key_in` does."""
    if not config.status_page.bucket:
        return {}
    names = (status_page.KEY_ID, status_page.KEY)
    pairs = zip(names, key_in(secrets, read_secret), strict=True)
    return {f"secrets/{name}": f"{value}\n".encode() for name, value in pairs}


def _of_alerts(config: Config, secrets: Path) -> dict[str, bytes]:
    """Return people's addresses.  Every node gets them, since any may be the last that can call.

    Raises BundleMissing, FileUnsafe.
    """
    found = {}
    for person in config.people:
        path = secrets / people_secret(person)
        if not path.exists():
            text = f"{path} is missing: it holds the alert addresses of {person}"
            raise BundleMissing(text, hint=f"flightmode people add {person} --help")
        found[f"secrets/{path.name}"] = f"{private_text(path)}\n".encode()
    # A node that gets a damaged list would admit no deputy.
    read_admissions(secrets)
    for path in (secrets / HEARTBEAT_SECRET, secrets / ADMISSIONS):
        if path.exists():
            found[f"secrets/{path.name}"] = f"{private_text(path)}\n".encode()
    return found


def to_keep(config: Config, toml: Path) -> str | None:
    """Return a warning about the passphrase that `bundle_of` is about to create,
    or None if it exists.

    Call it before `bundle_of`.
    """
    path = toml.parent / "secrets" / PASSPHRASE
    if config.backup.kind is None or path.exists():
        return None
    return (
        f"all backups are encrypted with {path}, which is being created now. Keep a copy somewhere "
        "other than your machines: without it, nobody can read the backups"
    )


def end_soon(config: Config, toml: Path, names: Iterable[str]) -> list[str]:
    """Return a warning for each certificate that expires soon.  Call it after `bundle_of`.

    Raises CertificateInvalid or FileUnsafe if one is expired, invalid, or for another address than
    the node's, so that no host gets it.
    """
    told = []
    for name in names:
        kind, stem = ("apps", "client") if name in config.provision.apps else ("nodes", "node")
        with renewable(toml):
            standing = check_certificate(toml.parent / kind / name / "tls", stem)
        if name in config.nodes:
            _serves(standing, config.nodes[name].host, toml, name)
        if standing.ends_soon:
            days = counted(standing.days_left, "day")
            told.append(f"the certificate of {name} expires in {days}")
        parts = {"entry": tls_of(toml.parent, name)} if name in entry_machines(config) else {}
        parts |= {"cache": cache_tls(toml.parent, name)} if name in cache_machines(config) else {}
        for part, tls in parts.items():
            with renewable(toml):
                standing = check_certificate(tls, "client")
            if standing.ends_soon:
                days = counted(standing.days_left, "day")
                told.append(f"the certificate of the {part} on {name} expires in {days}")
    return told


def _serves(standing: Standing, host: str, toml: Path, name: str) -> None:
    """Raise CertificateInvalid unless the certificate covers the host.

    Every peer would refuse it.
    """
    if str(ip_address(host)) not in standing.hosts:
        text = f"nodes/{name}/tls is not valid for {host}, the address of {name} in flightmode.toml"
        hint = f"flightmode init {typed(toml.parent)} --renew"
        raise CertificateInvalid(text, hint=hint)


def _app(config: Config, toml: Path, name: str) -> Bundle:
    home = toml.parent
    tls = home / "apps" / name / "tls"
    if not (tls / "client.crt").exists():
        if not (home / "ca" / "ca.key").exists():
            text = f"{name} has no certificate in {tls}, and issuing one needs {home}/ca"
            raise BundleMissing(text)
        applications.issue_app(home, name)
    files = {f"tls/{path.name}": path.read_bytes() for path in sorted(tls.glob("*"))}
    secret = home / "secrets" / APP_SECRET
    if not secret.exists():
        raise BundleMissing(f"{secret} is missing")
    files[f"secrets/{APP_SECRET}"] = secret.read_bytes()
    files |= files_of_logins(config, home)
    return Bundle({"flightmode.toml": decoded(toml.read_bytes()).encode(), **files})
