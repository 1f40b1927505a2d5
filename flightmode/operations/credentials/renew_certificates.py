"""Reissues every certificate, and installs them on a running cluster."""

import asyncio
import ssl
import time
from collections.abc import Collection
from functools import partial
from typing import Final

from flightmode.changes_made import note_change
from flightmode.errors import BundleMissing, CertificateInvalid, FlightmodeError, RequestWrong
from flightmode.hooks import load_hooks
from flightmode.model.cluster.member import OPERATOR
from flightmode.model.hosts.api_and_ssh_address import NodeContact
from flightmode.operations.checks.node_identity import check_no_node_edited, check_no_node_moved
from flightmode.operations.credentials.hooks import CredentialHooks
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.operations.local.unfinished_node_replacements import old_ca_path, record_skipped_nodes
from flightmode.operations.nodes.reinstall import list_reachable_apps, probe_nodes, report_skipped_machines
from flightmode.operations.rollout.apply_config import config_only_rollout, reload_all_postgres
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.operations.rollout.network_access import NETWORK
from flightmode.operations.rollout.trust_new_ca import report_remaining_commands, roll_out_both_cas
from flightmode.pki import BEFORE, RENEWAL, CertificateAuthority, app_certificates
from flightmode.pki.certificate_checks import is_expired
from flightmode.pki.private_files import APPS, write_public
from flightmode.pki.revocation import issue_node_certificate
from flightmode.process import durable_write
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.credentials.distribute_node_secrets import refuse_copy_conflicts
from flightmode.shell_template import sh

_SHOWS_WITHIN_S: Final = 3.0


async def renew_certificates(
    cluster_dir: ClusterDir,
    *,
    wait_s: float,
    report: Report,
    without: Collection[str] = (),
    access: ClusterAccess = NETWORK,
) -> int | None:
    """Renew all certificates, and return the number of steps.

    May be repeated after any failure, because old and new certificates are both valid.

    Returns None if the operator's or a node's certificate had expired.  The nodes can't be asked
    then, so all machines are updated at once, and `provision` has reported the steps.

    `without` are nodes that were lost with the directory.  The other machines then only start to
    trust the new CA.

    Raises BundleMissing, NodeUnnamed, RequestWrong, RequestRefused, RequestUnfinished, StepFailed.
    """
    refuse_copy_conflicts(cluster_dir.config, cluster_dir.path.absolute())
    if without:
        return await _trust_ca_without_lost(cluster_dir, without, access, wait_s=wait_s, report=report)
    if old_ca_path(cluster_dir.path).exists():
        await _replace_authority(cluster_dir, access, wait_s=wait_s, report=report)
    rolling = config_only_rollout(cluster_dir, wait_s=wait_s, report=report)
    try:
        ended = await _has_any_expired(cluster_dir)
        if not ended:
            await rolling.find_healthy_primary()
    except CertificateInvalid:
        ended = True
    if ended:
        await _renew_at_once(cluster_dir, access, wait_s=wait_s, report=report)
        return None
    await check_no_node_moved(cluster_dir)
    issue_certificates(cluster_dir)
    # Any node may show that this directory is outdated, so all are asked before the first one changes.
    await rolling.plan_machines([*cluster_dir.config.nodes])
    steps = await rolling.update_all(primary_last=False)
    await reload_all_postgres(rolling)
    return steps


async def _has_any_expired(cluster_dir: ClusterDir) -> bool:
    """Whether a node presents an expired certificate.

    The operator's may already be new, after an interrupted run or `init --renew`.
    """
    looks = (asyncio.to_thread(_has_expired_certificate, each) for each in cluster_dir.contacts.values())
    return any(await asyncio.gather(*looks))


def _has_expired_certificate(node: NodeContact) -> bool:
    """Whether the node presents an expired certificate.  False if it doesn't answer."""
    try:
        shown = ssl.get_server_certificate((node.host, node.port), timeout=_SHOWS_WITHIN_S)
    except OSError:
        return False
    return is_expired(shown.encode(), time.time())


async def _replace_authority(cluster_dir: ClusterDir, access: ClusterAccess, *, wait_s: float, report: Report) -> None:
    """Replace the lost CA on all machines: first trust both CAs, then install new certificates."""
    before = old_ca_path(cluster_dir.path)
    await roll_out_both_cas(cluster_dir, access, lost=(), wait_s=wait_s, report=report)
    record_skipped_nodes(cluster_dir.path, ())
    issue_certificates(cluster_dir)
    report("installing a certificate from the new authority on every machine")
    planner = partial(plan_all_hosts, cluster_dir.config, release=None)
    await access.roll_out(cluster_dir, planner, lost=(), goes_on=(before,), wait_s=wait_s, report=report)
    for each in (before.parent / "apps" / BEFORE, before):
        await asyncio.to_thread(durable_write.remove_file, each)
    report("each machine stops trusting the lost authority once it has its final certificate")


async def _trust_ca_without_lost(
    cluster_dir: ClusterDir, names: Collection[str], access: ClusterAccess, *, wait_s: float, report: Report
) -> int:
    """Make the other machines trust the new CA, so that `node replace` can replace these nodes."""
    lost = sorted({cluster_dir.require_node(name) for name in names})
    if not old_ca_path(cluster_dir.path).exists():
        text = (
            "--without only works in a directory made by `flightmode regain`, while the lost "
            f"authority is still trusted. Replace {lost[0]} first, then renew the certificates"
        )
        hint = sh(t"flightmode node replace {lost[0]} --config {cluster_dir.path}")
        raise RequestWrong(text, hint=hint)
    steps = await roll_out_both_cas(cluster_dir, access, lost=lost, wait_s=wait_s, report=report)
    # Until now the operator has used a node's certificate.
    issue_certificates(cluster_dir)
    record_skipped_nodes(cluster_dir.path, lost)
    report_remaining_commands(cluster_dir, report)
    return steps


async def _renew_at_once(cluster_dir: ClusterDir, access: ClusterAccess, *, wait_s: float, report: Report) -> None:
    """Install new certificates on all machines that answer.

    A dead one must not block the others.
    """
    check_no_node_edited(cluster_dir)
    issue_certificates(cluster_dir)
    nodes, away = await probe_nodes(access, cluster_dir)
    report_skipped_machines(away, report)
    apps = await list_reachable_apps(access, cluster_dir, report=report)
    try:
        # This skips the check for a flight, which needs valid certificates.
        await access.provision(cluster_dir, [*nodes, *apps], extra={}, wait_s=wait_s, report=report)
    except FlightmodeError as failure:
        if failure.hint_text == failure.hint:
            failure.hint_text = sh(t"{RENEWAL:raw} --config {cluster_dir.path}")
        raise


def issue_certificates(cluster_dir: ClusterDir) -> None:
    """Issue new keys and certificates in the operator's directory.  Raises BundleMissing."""
    issue_machine_certificates(cluster_dir)
    authority = CertificateAuthority.load(cluster_dir.home / "ca")
    authority.issue_client(OPERATOR).save(cluster_dir.home / "operator", "client")


def issue_machine_certificates(cluster_dir: ClusterDir) -> None:
    """Like `issue_certificates`, but the operator keeps the present one."""
    home = cluster_dir.home
    if not (home / "ca" / "ca.key").exists():
        raise BundleMissing(f"{home}/ca/ca.key is missing: certificates can't be issued without it")
    app_certificates.extend_old_authorities(home)
    authority, apps = (CertificateAuthority.load(home / "ca"), app_certificates.load_or_create_apps_ca(home))
    for name, node in cluster_dir.config.nodes.items():
        issue_node_certificate(authority, home, name, node.host)
        write_public(home / "nodes" / name / "tls" / APPS, apps.trusted_ca_pem)
    for name in cluster_dir.config.provision.apps:
        app_certificates.renew_app_certificate(home, name)
    for part in load_hooks(CredentialHooks, cluster_dir.config):
        part.issue_certificates(cluster_dir.config, home)
    note_change("issue new keys and certificates", str(home))
