"""Creates the directory of a new cluster: its flightmode.toml, certificates and passwords."""

import asyncio
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from flightmode.config import Config, parse_config
from flightmode.config.schema import NodeSettings
from flightmode.config.text.reference_docs import render_sample_config
from flightmode.errors import ConfigError, ConfigInvalid, DirectoryUnwritable, FilesAlreadyExist
from flightmode.hooks import load_hooks
from flightmode.model.cluster.member import OPERATOR, NodeKind
from flightmode.model.cluster.signing_keys import ORDER_KEY
from flightmode.model.hosts.api_and_ssh_address import SSH_PORT, SSH_USER, canonical_host
from flightmode.model.hosts.edited_host import advise_on_edited_host
from flightmode.model.postgres.extension_catalog import installed_extensions
from flightmode.operations.credentials.hooks import CredentialHooks
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.gitignore import ignore_secrets
from flightmode.operations.local.logins import find_login
from flightmode.operations.local.new_machines import resolve_machine, resolve_named_machine
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.pki import CertificateAuthority, app_certificates, check_certificate, create_missing_secrets
from flightmode.pki.private_files import APPS, CLIENTS, make_private_directory, write_private, write_public
from flightmode.pki.revocation import issue_node_certificate
from flightmode.postgres.adopt.obstacles import AdoptableServer, inspect_for_adoption
from flightmode.postgres.system.environment import ENVIRONMENT, render_environment_file
from flightmode.provision.adopt_inspect import inspect_remote_postgres
from flightmode.provision.credentials.distribute_node_secrets import (
    copy_secrets_to_node_dir,
    list_named_secrets,
    refuse_copy_conflicts,
)
from flightmode.provision.credentials.read_config_referenced_files import read_named_files
from flightmode.remote.ssh import SshLogin
from flightmode.shell_template import sh

_TOML: Final = "flightmode.toml"
ADVISED_POSTGRES: Final = 18
"""For new clusters.  A file that names no version still means the schema's default."""
_NEEDS_AN_EDIT: Final = ("entry.addresses.", "entry.dns.server")
"""`init` has no option for these, so it writes the file, and says what to add."""
_PORT: Final = NodeSettings.model_fields["postgres_port"].default


@dataclass(frozen=True, slots=True)
class NewClusterDir:
    """A cluster's directory."""

    path: Path
    """The path of its flightmode.toml."""
    config: Config
    notes: tuple[str, ...] = ()
    """Notes about the adopted PostgreSQL, and the edits that the file still needs."""


@dataclass(frozen=True, slots=True)
class ExtraSettings:
    """What the caller adds to a new directory."""

    tables: Mapping[str, Any]
    guesses: Sequence[str] = ()
    """Comments for flightmode.toml."""
    write_files: Callable[[Path], None] = lambda _: None


def create_cluster_dir(
    directory: Path,
    name: str,
    nodes: dict[str, dict[str, Any]],
    *,
    adopt: str | None,
    login: tuple[str, int, Path | None],
    report: Report,
    postgres_major: int,
    extra: ExtraSettings,
) -> NewClusterDir:
    """Create a cluster's directory.  Never overwrites anything.

    `nodes` come from `build_node_settings`.  `adopt` is the data
    directory to adopt, [HOST:]PATH.  `login` is the SSH user, port and key.  Raises RequestWrong,
    ConfigInvalid, AlreadyThere, PlaceUnusable, NotAdoptable and related errors.
    """
    given, ssh = dict(extra.tables), SshLogin(*login, directory / "known_hosts")
    found = _inspect_server_to_adopt(adopt, nodes, ssh, report)
    major = found.get("postgres_major", postgres_major)
    given |= _adoption_settings(found, nodes, ssh)
    given |= {"cluster": {"name": name, "postgres_major": major}, "nodes": nodes}
    text = render_sample_config(given, extra.guesses)
    config, edits = _check_initial_config(directory / _TOML, text, given)
    with _convert_os_errors(directory):
        make_private_directory(directory)
        ignore_secrets(directory)
        extra.write_files(directory)
        _save_adopted_files(directory, found)
        _issue_credentials(directory, config, text.encode(), renew=False)
        # It comes last, so the same command finishes a directory that a power cut has left half made.
        write_public(directory / _TOML, text)
    return NewClusterDir(directory / _TOML, config, (*found.get("notes", ()), *edits))


def reissue_certificates(directory: Path) -> NewClusterDir:
    """Issue new certificates from the directory's CA.  Raises BundleMissing, ConfigMissing, PlaceUnusable."""
    config = load_cluster_dir(directory / _TOML).config
    refuse_copy_conflicts(config, directory / _TOML)
    notes = tuple(_describe_edited_hosts(directory, config))
    with _convert_os_errors(directory):
        _issue_credentials(directory, config, (directory / _TOML).read_bytes(), renew=True)
    return NewClusterDir(directory / _TOML, config, notes)


def _describe_edited_hosts(directory: Path, config: Config) -> Iterator[str]:
    """Warn of each node whose certificate was for another address, if this directory has ever reached a machine."""
    if not (directory / "known_hosts").exists():
        return
    for name, node in config.nodes.items():
        try:
            before = check_certificate(directory / "nodes" / name / "tls", "node").addresses
        except ConfigError:
            continue  # The renewal repairs a missing, expired or damaged certificate.
        if canonical_host(node.host) not in before:
            advice = advise_on_edited_host(name, before, node.host)
            yield f"The host of {name} has changed. Go on only if no cluster runs yet, or all of it is lost. {advice}"


def _issue_credentials(directory: Path, config: Config, toml: bytes, *, renew: bool) -> None:
    _issue_certificates(directory, config, renew=renew)
    if not renew:
        # A directory without one gets its key from `read_or_create_order_keys`.
        create_missing_secrets(directory / "secrets", (ORDER_KEY,))
    _copy_files_to_node_dirs(directory, config, toml)


def build_node_settings(
    databases: list[str], witness: str, options: Mapping[str, Any] | None = None
) -> dict[str, dict[str, Any]]:
    """Return the table [nodes] for machines that are each NAME=HOST.  Raises like `resolve_machine`."""
    nodes: dict[str, dict[str, Any]] = {}
    pairs = [(each, NodeKind.DATABASE) for each in databases]
    if len(databases) < 3:
        pairs.append((witness, NodeKind.WITNESS))
    for text, kind in pairs:
        name, machine = resolve_named_machine(text, "flightmode init --help", {}, options)
        nodes[name] = {"kind": kind.value, **machine}
    return nodes


def _non_default_ssh_settings(login: SshLogin) -> dict[str, Any]:
    """Return the SSH settings that differ from the defaults."""
    usual = SshLogin(SSH_USER, SSH_PORT, None, login.known_hosts)
    given = {
        "ssh_user": login.user if login.user != usual.user else None,
        "ssh_port": login.port if login.port != usual.port else None,
        "ssh_key": str(login.key.absolute()) if login.key is not None else None,
    }
    return {name: value for name, value in given.items() if value is not None}


def _inspect_server_to_adopt(
    adopt: str | None, nodes: Mapping[str, dict[str, Any]], login: SshLogin, report: Report
) -> dict[str, Any]:
    """Inspect the server to adopt.  Returns an empty dict if there is none."""
    if adopt is None:
        return {}
    host, colon, path = adopt.rpartition(":")
    if colon:
        report(Caution(f"inspecting {path} on {host}; the server keeps running"))
        provision = _non_default_ssh_settings(login)
        machine = _find_machine_to_adopt(host, nodes, provision)
        own = find_login(machine, provision)
        login = replace(login, user=own.user, port=own.port, alias=own.alias)
        return asyncio.run(inspect_remote_postgres(machine["host"], path, login, report))
    here = inspect_for_adoption(Path(path).absolute())
    return {**inspection_to_json(here), "environment": here.brings.environment}


def _find_machine_to_adopt(
    text: str, nodes: Mapping[str, dict[str, Any]], provision: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the keys of the machine in --adopt.  It shares them with its node, so a login is typed once."""
    is_address_of_node = any(each["host"] == text for each in nodes.values())
    machine = {"host": text} if is_address_of_node else resolve_machine(text, "flightmode init --help", {}, provision)
    for node in nodes.values():
        if canonical_host(node["host"]) == canonical_host(machine["host"]):
            node.update(machine | node)
            return node | machine | {"host": node["host"]}
    return machine


def _adoption_settings(
    found: Mapping[str, Any], nodes: Mapping[str, Any], login: SshLogin
) -> dict[str, dict[str, Any]]:
    """Return the settings that adopt the server, and keep it reachable as before."""
    given = {"provision": _non_default_ssh_settings(login)}
    if not found:
        return given
    databases = [each for each in nodes.values() if each["kind"] == NodeKind.DATABASE]
    if found["port"] != _PORT:
        for each in databases:
            each["postgres_port"] = found["port"]
    also_at = [each for each in found["also_at"] if each != databases[0]["host"]]
    return {
        **given,
        "postgres": {
            **{key: found[key] for key in ("data_dir", "parameters", "hba")},
            "also_at": also_at,
            "tune": False,
            **({"extensions": found["extensions"]} if found.get("extensions") else {}),
        },
    }


def _save_adopted_files(directory: Path, found: Mapping[str, Any]) -> None:
    """Save the adopted server's client CAs and environment, which every database node needs."""
    if found.get("clients_ca"):
        write_public(directory / CLIENTS, found["clients_ca"])
    if found.get("environment"):
        create_missing_secrets(directory / "secrets")
        write_private(directory / "secrets" / ENVIRONMENT, render_environment_file(found["environment"]))


def _check_initial_config(path: Path, text: str, given: Mapping[str, Any]) -> tuple[Config, list[str]]:
    """Parse the text of a new flightmode.toml.  Also returns the missing edits."""
    if path.exists():
        raise FilesAlreadyExist(f"{path} already exists", hint=sh(t"flightmode check --config {path}"))
    edits = []
    try:
        config = parse_config(text)
    except ConfigInvalid as wrong:
        if not all(each.startswith(_NEEDS_AN_EDIT) for each in wrong.problems):
            # Drop the line numbers, because the file was never written.
            problems = tuple(re.sub(r" \(line \d+\)", "", each) for each in wrong.problems)
            hint = "flightmode init --help"
            raise ConfigInvalid("the command line", problems, hint=hint) from None
        # An entry gets its certificate later, when `provision` first asks for it.
        config = parse_config(render_sample_config({key: value for key, value in given.items() if key != "entry"}))
        edits = [f"Edit {path}: {each}" for each in wrong.problems]
    return config, edits


@contextmanager
def _convert_os_errors(directory: Path) -> Iterator[None]:
    """Turn any OSError into PlaceUnusable."""
    try:
        yield
    except OSError as wrong:
        there = next(each for each in directory.absolute().parents if os.path.exists(each))
        text = f"can't write to {directory}: {wrong.filename or directory}: {wrong.strerror}"
        raise DirectoryUnwritable(text, hint=sh(t"ls -ld {there}")) from None


def _issue_certificates(directory: Path, config: Config, *, renew: bool) -> None:
    """Create the CA if needed, and issue the certificates of nodes,
    applications and the operator."""
    home = directory / "ca"
    if renew or (home / "ca.key").exists():
        app_certificates.extend_old_authorities(directory)
        authority = CertificateAuthority.load(home)
    else:
        authority = CertificateAuthority.create(config.cluster.name)
        authority.save(home)
    apps = app_certificates.load_or_create_apps_ca(directory)
    for name, node in config.nodes.items():
        issue_node_certificate(authority, directory, name, node.host)
        write_public(directory / "nodes" / name / "tls" / APPS, apps.pem)
    for name in config.provision.apps:
        app_certificates.renew_app_certificate(directory, name)
    for part in load_hooks(CredentialHooks, config):
        part.issue_certificates(config, directory)
    authority.issue_client(OPERATOR).save(directory / "operator", "client")


def _copy_files_to_node_dirs(directory: Path, config: Config, toml: bytes) -> None:
    """Give every node flightmode.toml and the secrets that it needs."""
    create_missing_secrets(directory / "secrets")
    for name, node in config.nodes.items():
        named = list_named_secrets(directory, read_named_files(config, directory / _TOML, name, toml))
        copy_secrets_to_node_dir(directory, name, node.kind, named)
        write_public(directory / "nodes" / name / _TOML, toml)


def inspection_to_json(found: AdoptableServer) -> dict[str, Any]:
    """Convert an inspection to the JSON that `init --adopt` reads from another machine."""
    controls = Path(f"/usr/share/postgresql/{found.data.pg_major}/extension").glob("*.control")
    return {
        "data_dir": str(found.data_dir),
        "postgres_major": found.data.pg_major,
        "system_identifier": found.data.system_identifier,
        "running": found.running,
        "parameters": found.brings.parameters,
        "extensions": installed_extensions({each.stem for each in controls}, found.brings.parameters),
        "port": found.brings.port,
        "also_at": list(found.brings.also_at),
        "clients_ca": found.brings.clients_ca,
        "environment": sorted(found.brings.environment),
        "environment_file": str(found.brings.environment_file or ""),
        "hba": list(found.hba),
        "notes": list(found.notes),
    }
