"""Rebuilds a lost operator's directory, as root on one of the cluster's nodes.

The CA's key was only in that directory.  So a new CA replaces it, and `flightmode certs renew`
installs its certificates on all machines.  Both CAs are trusted meanwhile.
"""

import os
import time
from pathlib import Path

from flightmode.config.derived.derive_entry_site import CERTIFICATE_SECRET
from flightmode.config.text.machine_logins import update_machines
from flightmode.errors import CertificateInvalid, DirectoryUnwritable, FilesAlreadyExist, RequestWrong
from flightmode.hooks import load_all_hooks
from flightmode.model.cluster.member import NodeKind
from flightmode.model.web.entry_controller_settings import CERTIFICATE, PAGE
from flightmode.model.web.floating_address import OWN_HOOK, SECRET
from flightmode.operations.credentials.hooks import CredentialHooks
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.local.config_file import read_config_text
from flightmode.operations.local.gitignore import ignore_secrets
from flightmode.operations.local.logins import read_installed_logins
from flightmode.pki import (
    SECRETS,
    CertificateAuthority,
    app_certificates,
    check_certificate,
    read_secret,
    write_private,
)
from flightmode.pki.certificate_checks import subtract_certificates
from flightmode.pki.key_pair_files import write_key_pair
from flightmode.pki.private_files import APPS, CLIENTS, make_private_directory, write_public
from flightmode.provision.credentials.distribute_node_secrets import copy_secrets_to_node_dir
from flightmode.provision.credentials.read_config_referenced_files import read_named_files
from flightmode.provision.desired.systemd_units import PROXY_HOME
from flightmode.shell_template import sh

_TOML = "flightmode.toml"


def rebuild_cluster_dir(cluster_dir: ClusterDir, node: str, directory: Path) -> ClusterDir:
    """Build the directory from the files of this machine, which is `node`, without changing them.

    The operator uses the node's certificate until `certs renew` has issued one.  Raises
    RequestWrong on a witness, and AlreadyThere, PlaceUnusable, FileMissing,
    FileUnsafe, CertificateInvalid.
    """
    if cluster_dir.config.nodes[node].kind is NodeKind.WITNESS:
        text = f"{node} is the witness, which has no passwords or backup keys: use a database node"
        raise RequestWrong(text, hint="flightmode regain --help")
    if os.path.exists(directory / _TOML):
        text = f"{directory / _TOML} already exists"
        raise FilesAlreadyExist(text, hint=sh(t"flightmode check --config {directory / _TOML}"))
    places = cluster_dir.node_locations(node)
    check_certificate(places.tls_dir, "node")
    for name in SECRETS:
        read_secret(places.secrets_dir, name)
    try:
        make_private_directory(directory)
        ignore_secrets(directory)
        for secret in sorted(places.secrets_dir.iterdir()):
            make_private_directory(directory / "secrets")
            write_private(directory / "secrets" / secret.name, secret.read_bytes())
        _create_new_ca(cluster_dir, places.tls_dir, directory / "ca")
        _save_client_cas(places.tls_dir, directory)
        logins = read_installed_logins(cluster_dir.home)
        write_public(directory / _TOML, update_machines(read_config_text(cluster_dir.path), logins))
        made = load_cluster_dir(directory / _TOML)
        _save_entry_files(made, cluster_dir.home / "entry")
        for part in load_all_hooks(CredentialHooks):
            part.recover_files(made.config, made.home, cluster_dir.home)
        _save_named_files(made, cluster_dir, node)
        issue_certificates(made)
        _borrow_node_certificate(places.tls_dir, directory / "operator")
        for name, each in made.config.nodes.items():
            copy_secrets_to_node_dir(directory, name, each.kind)
            write_public(directory / "nodes" / name / _TOML, cluster_dir.path.read_bytes())
    except OSError as wrong:
        text = f"can't write to {directory}: {wrong.filename or directory}: {wrong.strerror}"
        raise DirectoryUnwritable(text, hint=sh(t"ls -ld {directory.absolute().parent}")) from None
    return made


def _create_new_ca(cluster_dir: ClusterDir, tls_dir: Path, home: Path) -> None:
    """Create the new CA under a new name, because some verifiers find the issuer by its name."""
    made = CertificateAuthority.create(f"{cluster_dir.config.cluster.name} {time.strftime('%Y-%m-%d %H:%M')}")
    before = (tls_dir / "ca.crt").read_bytes()
    CertificateAuthority(made.certificate, made.key, before).save(home)
    apps = tls_dir / APPS
    app_certificates.load_or_create_apps_ca(home.parent, apps.read_bytes() if apps.exists() else b"")


def _save_client_cas(tls_dir: Path, directory: Path) -> None:
    """Save the CAs of an adopted server's clients, without the lost CA."""
    both = tls_dir / CLIENTS
    if not both.exists():
        return
    try:
        theirs = subtract_certificates(both.read_bytes(), (tls_dir / "ca.crt").read_bytes())
    except ValueError:
        text = f"{both} contains no readable certificates"
        raise CertificateInvalid(text, hint=sh(t"ls -l {both}")) from None
    write_public(directory / CLIENTS, theirs)


def _save_entry_files(made: ClusterDir, entry: Path) -> None:
    """Save the user's own certificate, maintenance page and hook, as far as this node has them.

    A page outside of the directory was not lost with it.
    """
    home, page = made.home, made.config.entry.maintenance_page
    kept = {
        entry / CERTIFICATE: home / "secrets" / CERTIFICATE_SECRET,
        entry / SECRET: home / "secrets" / SECRET,
        entry / OWN_HOOK: home / OWN_HOOK,
        entry.parent / OWN_HOOK: home / OWN_HOOK,
    }
    if page is not None and page.resolve().is_relative_to(home.resolve()):
        kept[entry / PAGE] = page
    for source, target in kept.items():
        if source.exists():
            make_private_directory(target.parent)
            write_private(target, source.read_bytes())


def _save_named_files(made: ClusterDir, cluster_dir: ClusterDir, node: str) -> None:
    """Save the files that flightmode.toml names in the directory, as far as this node has them."""
    home = made.home
    for each in read_named_files(cluster_dir.config, cluster_dir.path.absolute(), node):
        target = home / each.written
        content = _read_proxy_secret(Path(each.source), cluster_dir.home) or each.content
        if content is not None and target.resolve().is_relative_to(home.resolve()):
            # A copy of this node's own key would later pass for that of every machine.
            is_the_node_s = Path(each.source).parent == cluster_dir.node_locations(node).tls_dir
            if not is_the_node_s:
                make_private_directory(target.parent)
                write_private(target, content)


def _read_proxy_secret(source: Path, etc: Path) -> bytes | None:
    """A proxy with a user of its own has its files of secrets/ elsewhere.  The newer one counts."""
    if not source.is_relative_to(etc / "secrets"):
        return None
    copy = etc / Path(PROXY_HOME).name / source.relative_to(etc)
    if not copy.exists() or (source.exists() and source.stat().st_mtime > copy.stat().st_mtime):
        return None
    return copy.read_bytes()


def _borrow_node_certificate(tls_dir: Path, operator: Path) -> None:
    """Give the operator the node's certificate, because none from the new CA is trusted yet."""
    write_key_pair(operator, "client", (tls_dir / "node.key").read_bytes(), (tls_dir / "node.crt").read_bytes())
