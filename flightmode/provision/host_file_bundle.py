"""Reads a host's files from the directory of `flightmode init`, and creates missing ones."""

from collections.abc import Collection, Iterable
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

from flightmode.alerts.secret_names import HEARTBEAT_SECRET, addresses_secret_name
from flightmode.backups.pgbackrest.settings import PASSPHRASE, RENEWALS, all_secret_names, second_secret_names
from flightmode.backups.pgbackrest.status_page_bucket import read_access_key
from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import CERTIFICATE_SECRET
from flightmode.config.text.machine_logins import render_config_files
from flightmode.errors import BundleMissing, CertificateInvalid
from flightmode.model.cluster.member import NodeKind
from flightmode.model.cluster.signing_keys import ORDER_KEY
from flightmode.model.hosts.edited_host import advise_on_edited_host
from flightmode.model.monitoring import status_page_push_report
from flightmode.model.text.plural import format_count
from flightmode.model.text.text_file import decode_text_file
from flightmode.pki import (
    SECRETS,
    CertificateValidity,
    app_certificates,
    check_certificate,
    create_missing_secrets,
    read_private_text,
)
from flightmode.pki.browser_certificates import issue_browser_certificates
from flightmode.pki.ci_certificate_allowlist import CI_CERTIFICATES, read_ci_certificates, render_ci_certificates
from flightmode.pki.deputy_certificate_allowlist import ADMISSIONS, read_admissions
from flightmode.pki.passwords import API_TOKEN, HEARTBEAT_KEY, read_secret
from flightmode.pki.postgres_and_proxy_certificates import read_service_certificates
from flightmode.pki.private_files import APPS, BROWSER_CERTIFICATES
from flightmode.pki.renewal_hint import add_renewal_hint
from flightmode.pki.revocation import read_issued_certificates, update_revocation_list
from flightmode.pki.revoked_serials import REVOKED, read_serials, render_serials
from flightmode.pki.signing_keys import read_or_create_order_keys
from flightmode.postgres.system.environment import ENVIRONMENT
from flightmode.provision.credentials.app_login_passwords import login_password_files
from flightmode.provision.credentials.distribute_node_secrets import (
    OF_THE_ENTRY,
    is_blank,
    list_copy_conflicts,
    list_named_secrets,
    list_private_secrets,
    remove_private_copies,
)
from flightmode.provision.credentials.read_config_referenced_files import read_named_files
from flightmode.provision.desired.client_authorities import list_client_ca_problems, read_client_cas
from flightmode.provision.desired.desired_state import HostBundle
from flightmode.provision.hooks import load_host_hooks
from flightmode.shell_template import sh

APP_SECRET = "app"
_NO_DRAFTS = "[!.]*"
"""An interrupted write leaves a hidden file."""


def load_host_bundle(config: Config, toml: Path, name: str) -> HostBundle:
    """The files of one host, below /etc/flightmode.

    An application's host gets a certificate of its own the first time it is asked for.
    Raises BundleMissing, FileUnsafe, EntryFileWrong, AppSecretsWrong.
    """
    home, named = toml.parent, read_named_files(config, toml, name)
    if name in config.provision.apps:
        own = _load_app_bundle(config, toml, name)
    else:
        own = _load_node_bundle(config, toml, name, list_named_secrets(home, named))
    if name in config.nodes and config.nodes[name].kind is NodeKind.DATABASE:
        ours = own.files["tls/ca.crt"] + own.files.get(f"tls/{APPS}", b"")
        conflicts = (*own.conflicts, *list_client_ca_problems(config, home, ours, named))
        own = replace(own, parts=read_service_certificates(home, name), conflicts=conflicts)
    for part in load_host_hooks(config):
        own = part.add_to_bundle(config, home, name, own)
    page_key = _read_status_page_key(config, home / "secrets") if name in config.nodes else {}
    return replace(own, files={**own.files, **page_key}, named=named)


def _load_node_bundle(config: Config, toml: Path, name: str, named: Collection[str]) -> HostBundle:
    home = toml.parent
    mine = home / "nodes" / name
    files = {f"tls/{path.name}": path.read_bytes() for path in sorted((mine / "tls").glob(_NO_DRAFTS))}
    if not {"tls/ca.crt", "tls/node.crt", "tls/node.key"} <= files.keys():
        text = f"{mine}/tls must contain ca.crt, node.crt and node.key"
        raise BundleMissing(text, hint=sh(t"flightmode init {home} --renew"))
    apps = app_certificates.read_apps_ca_certificates(home)
    if apps is not None:
        files[f"tls/{APPS}"] = apps
    if for_browsers := issue_browser_certificates(home, name):
        files[f"tls/{BROWSER_CERTIFICATES}"] = for_browsers
    private = list_private_secrets(config, home)
    is_database = config.nodes[name].kind is NodeKind.DATABASE
    remove_private_copies(home, name, private if is_database else (*private, *named))
    # The operator edits these in secrets/, so a node's copy may be outdated.
    edited = (*OF_THE_ENTRY, CERTIFICATE_SECRET, API_TOKEN, ORDER_KEY, HEARTBEAT_SECRET, CI_CERTIFICATES, *named)
    copies = (
        path for path in sorted((mine / "secrets").glob(_NO_DRAFTS)) if not path.match(addresses_secret_name("*"))
    )
    # A copy may be missing: the user has deleted it, or `init` made this node as the witness.
    needed = (*SECRETS, ENVIRONMENT) if is_database else (HEARTBEAT_KEY,)
    for secret in (*(path.name for path in copies if path.name not in edited), *needed):
        files |= _read_node_secret(mine / "secrets" / secret, home / "secrets" / secret)
    if is_database:
        files |= _read_backup_secrets(config, home / "secrets") | read_client_cas(config, home, files["tls/ca.crt"])
        files |= login_password_files(config, home) | _read_api_token(config, home / "secrets")
        files[f"secrets/{ORDER_KEY}"] = read_or_create_order_keys(home).render_file().encode()
        if ci_certificates := read_ci_certificates(home / "secrets"):
            files[f"secrets/{CI_CERTIFICATES}"] = render_ci_certificates(ci_certificates)
    files |= _read_alert_addresses(config, home / "secrets")
    if revoked := read_serials(home / "secrets" / REVOKED):
        files[f"secrets/{REVOKED}"] = render_serials(revoked).encode()
    # This also refuses a damaged list, with which a node would admit no deputy.
    removed = sorted(read_admissions(home / "secrets").keys() - config.people.keys())
    return HostBundle(
        {**render_config_files(decode_text_file(toml.read_bytes())), **files},
        update_revocation_list(home),
        withheld=(*private, *map(addresses_secret_name, removed)),
        conflicts=tuple(list_copy_conflicts(home, name, named)),
        issued=read_issued_certificates(home, name),
    )


def _read_node_secret(copy: Path, original: Path) -> dict[str, bytes]:
    """Return the node's copy, or the original if the copy is missing or blank.  Raises BundleMissing."""
    path = original if original.exists() and (not copy.exists() or is_blank(copy)) else copy
    if path.name in SECRETS and is_blank(path):
        text = f"{path} is empty. Restore it from your copy of this directory, or from a node's /etc/flightmode/secrets"
        raise BundleMissing(text, hint="flightmode regain --help")
    return {f"secrets/{path.name}": path.read_bytes()} if path.exists() else {}


def _read_api_token(config: Config, secrets: Path) -> dict[str, bytes]:
    """Return the API's token, if the cluster has one.  It is only created on request."""
    if not config.api.token:
        return {}
    create_missing_secrets(secrets, (API_TOKEN,))
    return {f"secrets/{API_TOKEN}": (secrets / API_TOKEN).read_bytes()}


def _read_backup_secrets(config: Config, secrets: Path) -> dict[str, bytes]:
    """Return the storage keys, which the operator provides, and the passphrase, which is generated.

    Raises BundleMissing, FileUnsafe.
    """
    if config.backup.kind is None:
        return {}
    create_missing_secrets(secrets, (PASSPHRASE,))
    found = {}
    renewals = (RENEWALS,) if (secrets / RENEWALS).exists() else ()
    for name in (*renewals, *all_secret_names(config.backup.kind), *second_secret_names(config.backup)):
        if not (secrets / name).exists():
            text = f"{secrets / name} is missing: the key for the backup storage"
            raise BundleMissing(text, hint=sh(t"sensible-editor {secrets / name}"))
        found[f"secrets/{name}"] = f"{read_private_text(secrets / name)}\n".encode()
    return found


def _read_status_page_key(config: Config, secrets: Path) -> dict[str, bytes]:
    """Return the key of the page's bucket, which every node gets.  Raises as `read_access_key` does."""
    if not config.status_page.bucket:
        return {}
    names = (status_page_push_report.KEY_ID, status_page_push_report.KEY)
    pairs = zip(names, read_access_key(secrets, read_secret), strict=True)
    return {f"secrets/{name}": f"{value}\n".encode() for name, value in pairs}


def _read_alert_addresses(config: Config, secrets: Path) -> dict[str, bytes]:
    """Return people's addresses.  Every node gets them, since any may be the last that can call.

    Raises BundleMissing, FileUnsafe.
    """
    found = {}
    for person in config.people:
        path = secrets / addresses_secret_name(person)
        if not path.exists():
            text = f"{path} is missing: it holds the alert addresses of {person}"
            raise BundleMissing(text, hint=sh(t"flightmode people add {person} --help"))
        found[f"secrets/{path.name}"] = f"{read_private_text(path)}\n".encode()
    for path in (secrets / HEARTBEAT_SECRET, secrets / ADMISSIONS):
        if path.exists():
            found[f"secrets/{path.name}"] = f"{read_private_text(path)}\n".encode()
    return found


def new_passphrase_warning(config: Config, toml: Path) -> str | None:
    """Return a warning about the passphrase that `load_host_bundle` is about to create,
    or None if it exists.

    Call it before `load_host_bundle`.
    """
    path = toml.parent / "secrets" / PASSPHRASE
    if config.backup.kind is None or path.exists():
        return None
    return (
        f"all backups are encrypted with {path}, which `provision` creates. Keep a copy somewhere "
        "other than your machines: without it, nobody can read the backups"
    )


def list_expiry_warnings(config: Config, toml: Path, names: Iterable[str]) -> list[str]:
    """Return a warning for each certificate that expires soon.  Call it after `load_host_bundle`.

    Raises CertificateInvalid or FileUnsafe if one is expired, invalid, or for another address than
    the node's, so that no host gets it.
    """
    told, parts = [], load_host_hooks(config)
    for name in names:
        kind, stem = ("apps", "client") if name in config.provision.apps else ("nodes", "node")
        with add_renewal_hint(toml):
            standing = check_certificate(toml.parent / kind / name / "tls", stem)
        if name in config.nodes:
            _check_cert_covers_host(standing, config.nodes[name].host, toml, name)
        if standing.expires_soon:
            days = format_count(standing.days_left, "day")
            told.append(f"the certificate of {name} expires in {days}")
        for part, tls in (pair for each in parts for pair in each.tls_dirs(config, toml.parent, name).items()):
            with add_renewal_hint(toml):
                standing = check_certificate(tls, "client")
            if standing.expires_soon:
                days = format_count(standing.days_left, "day")
                told.append(f"the certificate of the {part} on {name} expires in {days}")
    return told


def _check_cert_covers_host(standing: CertificateValidity, host: str, toml: Path, name: str) -> None:
    """Raise CertificateInvalid unless the certificate covers the host.

    Every peer would refuse it.
    """
    if str(ip_address(host)) not in standing.hosts:
        text = f"nodes/{name}/tls is not valid for {host}, the address of {name} in flightmode.toml"
        hint = sh(t"flightmode init {toml.parent} --renew")
        # Only a directory that has logged in to a machine can have a running cluster.
        if (toml.parent / "known_hosts").exists():
            text += f". {advise_on_edited_host(name, standing.addresses, host)}. "
            text += f"If no cluster runs yet, or all of it is lost, type `{hint}` instead"
            hint = "flightmode explain node-stays-away"
        raise CertificateInvalid(text, hint=hint)


def _load_app_bundle(config: Config, toml: Path, name: str) -> HostBundle:
    home = toml.parent
    tls = home / "apps" / name / "tls"
    if not (tls / "client.crt").exists():
        if not (home / "ca" / "ca.key").exists():
            text = f"{name} has no certificate in {tls}, and issuing one needs {home}/ca"
            raise BundleMissing(text)
        app_certificates.renew_app_certificate(home, name)
    files = {f"tls/{path.name}": path.read_bytes() for path in sorted(tls.glob(_NO_DRAFTS))}
    secret = home / "secrets" / APP_SECRET
    if not secret.exists():
        raise BundleMissing(f"{secret} is missing")
    files[f"secrets/{APP_SECRET}"] = secret.read_bytes()
    files |= login_password_files(config, home)
    return HostBundle({**render_config_files(decode_text_file(toml.read_bytes())), **files})
