"""Issues and revokes the secrets for CI: `flightmode ci add` and `ci remove`.

Both install two lists on the database nodes over SSH: CI's certificates, and the revoked serial numbers.  They then
ask each node's API which certificates it admits.  The API reads the lists at each request, so nothing restarts.
A secret's private key is printed once, and never stored.
"""

import asyncio
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from flightmode.config.derived.derive_entry_site import candidate_app_machines
from flightmode.config.string_patterns import NAME
from flightmode.errors import (
    CiSecretNotInstalled,
    CiSecretNotRevoked,
    FlightmodeError,
    RequestWrong,
    StepFailed,
)
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.api_and_ssh_address import NodeContact
from flightmode.model.hosts.deputy_certificate_names import fingerprint_of
from flightmode.operations.clients.api import ClusterClient, error_from_response
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.unfinished_node_replacements import require_nothing_pending
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.parts.app.deploy.ci.secret import CiAccess, render_ci_secret
from flightmode.parts.app.release.source.steps import distrust_builds
from flightmode.pki.app_certificates import load_or_create_apps_ca
from flightmode.pki.authority import CertificateAuthority
from flightmode.pki.ci_certificate_allowlist import (
    CI_CERTIFICATES,
    CI_PREFIX,
    CiCertificate,
    read_ci_certificates,
    read_unrevoked_ci_certificates,
    render_ci_certificates,
)
from flightmode.pki.private_files import write_private
from flightmode.pki.revoked_serials import REVOKED, read_serials, render_serials
from flightmode.provision.apply import upload_drafts
from flightmode.provision.desired.desired_state import ETC
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.detect_missed_revocation import REVOKED_ON_HOST, refuse_missed_revocation
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.shell_template import sh

_LISTS_ON_HOST: Final = (REVOKED_ON_HOST, f"{ETC}/secrets/{CI_CERTIFICATES}")
_READ_REVOKED: Final = f"[ ! -e {REVOKED_ON_HOST} ] || cat {REVOKED_ON_HOST}"


async def add_ci_secret(cluster_dir: ClusterDir, access: ClusterAccess, name: str) -> str:
    """Issue a secret, and return it once every database node admits it.

    A failure needs no cleanup: the key is discarded, so nobody can use a certificate that some nodes have listed.
    Raises RequestWrong, FileMissing, FileUnsafe, CiSecretNotInstalled.
    """
    _require_operator_directory(cluster_dir)
    require_nothing_pending(cluster_dir)
    secrets_dir = cluster_dir.home / "secrets"
    if re.fullmatch(NAME, name) is None:
        raise RequestWrong(f"{name!r} is not a valid name: use lower-case letters, digits, - and _")
    if name in read_unrevoked_ci_certificates(secrets_dir):
        text = f"{name} has a secret already, which can't be shown again. Remove it first, or choose another name"
        raise RequestWrong(text, hint=_format_command(cluster_dir, "ci", "remove", name))
    secret, certificate = _issue_secret(cluster_dir, name)
    certificates = read_ci_certificates(secrets_dir) | {name: certificate}

    async with _open_operator_client(cluster_dir) as operator, secret.open_client() as ci:

        async def admit(node: str) -> None:
            await _install_lists(cluster_dir, access, node, certificates)
            # Both checks are needed: /status may be public, and TLS may refuse a certificate that is listed.
            answer = await ci.get(node, "/status")
            if answer.status == HTTPStatus.FORBIDDEN:
                raise error_from_response(answer)
            if certificate.fingerprint not in (await _fetch_admitted(operator, node)).values():
                raise StepFailed("it does not admit the new secret")

        problems = await _collect_problems(_list_database_contacts(cluster_dir), admit)
    if problems:
        text = f"no secret was made, because every database node must admit it:{problems}"
        raise CiSecretNotInstalled(text, hint=_format_command(cluster_dir, "status"))
    write_private(secrets_dir / CI_CERTIFICATES, render_ci_certificates(certificates))
    return render_ci_secret(secret)


async def remove_ci_secret(cluster_dir: ClusterDir, access: ClusterAccess, name: str) -> None:
    """Revoke a secret, and check that every database node refuses it.  May be repeated.

    If a node is down, the others still revoke it.  The application's machines then stop reusing the files of
    earlier builds, because whoever had the secret could have planted code in them.
    Raises RequestWrong, FileMissing, FileUnsafe, CiSecretNotRevoked.
    """
    _require_operator_directory(cluster_dir)
    secrets_dir = cluster_dir.home / "secrets"
    certificates = read_ci_certificates(secrets_dir)
    if name not in certificates:
        text = f"this directory knows no secret for CI with the name {name!r}"
        raise RequestWrong(text, hint=_format_command(cluster_dir, "ci", "list"))
    # This comes first, so that any later `provision` finishes an interrupted removal.
    revoked = read_serials(secrets_dir / REVOKED) | {certificates[name].serial}
    write_private(secrets_dir / REVOKED, render_serials(revoked))

    async with _open_operator_client(cluster_dir) as operator:

        async def revoke(node: str) -> None:
            await _install_lists(cluster_dir, access, node, certificates)
            if name in await _fetch_admitted(operator, node):
                raise StepFailed("it still admits the secret")

        node_problems = await _collect_problems(_list_database_contacts(cluster_dir), revoke)
    config = cluster_dir.config
    machines = candidate_app_machines(config) if config.app.command else ()
    cleanup_problems = await _collect_problems(machines, partial(_distrust_builds, cluster_dir, access))
    if not node_problems and not cleanup_problems:
        return
    if node_problems:
        lines = [f"the secret {name} may still work at these nodes:{node_problems}"]
    else:
        lines = [f"{name} is revoked."]
    if cleanup_problems:
        lines.append(f"On these machines, the next build may still use files of earlier builds:{cleanup_problems}")
    lines.append("Repeat this command when they answer, and no deploy is running.")
    lines.append("If one is lost, replace it with `flightmode node replace` first.")
    raise CiSecretNotRevoked("\n".join(lines), hint=_format_command(cluster_dir, "ci", "remove", name))


def is_from_earlier_authority(cluster_dir: ClusterDir, certificate: CiCertificate) -> bool:
    """Whether `secrets renew` or `regain` has replaced the CA that signed it.  False without the CA's folder."""
    path = cluster_dir.home / "ca" / "apps" / "ca.crt"
    if not path.exists():
        return False
    return x509.load_pem_x509_certificate(path.read_bytes()).subject.rfc4514_string() != certificate.authority


def _issue_secret(cluster_dir: ClusterDir, name: str) -> tuple[CiAccess, CiCertificate]:
    """Issue a certificate that only the API accepts.  The applications' CA signs it, so it ends with that CA."""
    leaf = load_or_create_apps_ca(cluster_dir.home).issue_api_client(CI_PREFIX + name)
    issued = x509.load_pem_x509_certificate(leaf.certificate)
    secret = CiAccess(
        cluster=cluster_dir.config.cluster.name,
        name=name,
        contacts=_list_database_contacts(cluster_dir),
        authority=CertificateAuthority.load(cluster_dir.home / "ca").pem.decode(),
        key_pair=(leaf.certificate + leaf.key).decode(),
    )
    fingerprint = fingerprint_of(issued.public_bytes(Encoding.DER))
    return secret, CiCertificate(fingerprint, issued.serial_number, issued.issuer.rfc4514_string(), time.time())


async def _install_lists(
    cluster_dir: ClusterDir, access: ClusterAccess, node: str, certificates: Mapping[str, CiCertificate]
) -> None:
    """Install CI's certificates and the revoked serial numbers.  Refuses if that would undo a revocation."""
    bundle = load_host_bundle(cluster_dir.config, cluster_dir.path.absolute(), node)
    files = {**bundle.files, f"secrets/{CI_CERTIFICATES}": render_ci_certificates(certificates)}
    host = build_desired_host(cluster_dir.config, node, replace(bundle, files=files))
    async with access.connect_to_hosts(cluster_dir, [host]) as remotes:
        remote = remotes[node]
        revoked_on_node = await remote.run(_READ_REVOKED)
        if revoked_on_node.status != 0:
            raise StepFailed(f"its revoked certificates can't be read: {revoked_on_node.err.strip()}")
        refuse_missed_revocation(host, revoked_on_node.out.encode())
        rename_command = await upload_drafts([file for file in host.files if file.path in _LISTS_ON_HOST], remote)
        rename_result = await remote.run(rename_command)
        if rename_result.status != 0:
            raise StepFailed(f"the lists of certificates can't be installed: {rename_result.err.strip()}")


async def _distrust_builds(cluster_dir: ClusterDir, access: ClusterAccess, machine: str) -> None:
    config = cluster_dir.config
    host = build_desired_host(config, machine, load_host_bundle(config, cluster_dir.path.absolute(), machine))
    async with access.connect_to_hosts(cluster_dir, [host]) as remotes:
        result = await remotes[machine].run(distrust_builds(config.app.instance))
    if result.status != 0:
        raise StepFailed(result.err.strip() or f"exit status {result.status}")


async def _fetch_admitted(operator: ClusterClient, node: str) -> dict[str, str]:
    """Return the fingerprints that a node admits, by name."""
    answer = await operator.get(node, "/ci")
    if answer.status != HTTPStatus.OK:
        raise error_from_response(answer)
    return dict(answer.body["admitted"])


async def _collect_problems(machines: Iterable[str], work: Callable[[str], Awaitable[None]]) -> str:
    """Work on all these machines at once, and return an indented line for each that has failed."""

    async def attempt(machine: str) -> str:
        try:
            await work(machine)
        except FlightmodeError as failure:
            return f"\n  {machine}: {failure.message.removeprefix(f'{machine}: ')}"
        return ""

    return "".join(await asyncio.gather(*map(attempt, machines)))


def _list_database_contacts(cluster_dir: ClusterDir) -> dict[str, NodeContact]:
    nodes = cluster_dir.config.nodes
    return {name: contact for name, contact in cluster_dir.contacts.items() if nodes[name].kind is NodeKind.DATABASE}


def _open_operator_client(cluster_dir: ClusterDir) -> ClusterClient:
    return operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None))


def _require_operator_directory(cluster_dir: ClusterDir) -> None:
    if cluster_dir.is_installed:
        text = "this is a machine's copy of flightmode.toml: run this command in the cluster's directory"
        raise RequestWrong(text, hint="flightmode regain --help")


def _format_command(cluster_dir: ClusterDir, *words: str) -> str:
    return sh(t"flightmode {words} --config {cluster_dir.path}")
