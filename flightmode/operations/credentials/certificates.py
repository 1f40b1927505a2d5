"""Reissues every certificate, and installs them on a running cluster."""

import asyncio
import shlex
import ssl
import time
from collections.abc import Collection
from functools import partial
from typing import Final

from flightmode.errors import (
    BundleMissing,
    CertificateInvalid,
    FlightmodeError,
    RequestWrong,
    typed,
)
from flightmode.model.contact import Contact
from flightmode.model.member import OPERATOR
from flightmode.operations.checks.node_identity import nobody_has_moved
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.pending_changes import authority_before, leave_out
from flightmode.operations.local.progress import Report
from flightmode.operations.nodes.reinstall import apps_that_answer, nodes_that_answer, tell_later
from flightmode.operations.rollout.apply_config import files_only, reload_all
from flightmode.operations.rollout.port import NETWORK, Access
from flightmode.operations.rollout.trust_new_ca import learn_to_trust, tell_what_is_left
from flightmode.parts.cache.provision.bundle import issue_cache
from flightmode.parts.entry.provision.bundle import issue_entries
from flightmode.pki import BEFORE, RENEWAL, Authority, applications
from flightmode.pki.files import APPS, write_public
from flightmode.pki.validity import is_over
from flightmode.provision.apply import plan_all

_SHOWS_WITHIN_S: Final = 3.0


async def renew_certificates(
    here: ClusterDir,
    *,
    wait_s: float,
    report: Report,
    without: Collection[str] = (),
    access: Access = NETWORK,
) -> int | None:
    """Renew all certificates, and return the number of steps.

    May be repeated after any failure, because old and new certificates are both valid.

    Returns None if the operator's or a node's certificate had expired.  The nodes can't be asked
    then, so all machines are updated at once, and `provision` has reported the steps.

    `without` are nodes that were lost with the directory.  The other machines then only start to
    trust the new CA.

    Raises BundleMissing, NodeUnnamed, RequestWrong, RequestRefused, RequestUnfinished, StepFailed.
    """
    if without:
        return await _go_on_without(here, without, access, wait_s=wait_s, report=report)
    if authority_before(here.path).exists():
        await _replace_authority(here, access, wait_s=wait_s, report=report)
    rolling = files_only(here, wait_s=wait_s, report=report)
    try:
        ended = await _have_ended(here)
        if not ended:
            await rolling.primary()
    except CertificateInvalid:
        ended = True
    if ended:
        await _renew_at_once(here, access, wait_s=wait_s, report=report)
        return None
    await nobody_has_moved(here)
    issue(here)
    steps = await rolling.all(primary_last=False)
    await reload_all(rolling)
    return steps


async def _have_ended(here: ClusterDir) -> bool:
    """Whether a node presents an expired certificate.

    The operator's may already be new, after an interrupted run or `init --renew`.
    """
    looks = (asyncio.to_thread(_shows_one_that_is_over, each) for each in here.contacts.values())
    return any(await asyncio.gather(*looks))


def _shows_one_that_is_over(node: Contact) -> bool:
    """Whether the node presents an expired certificate.  False if it doesn't answer."""
    try:
        shown = ssl.get_server_certificate((node.host, node.port), timeout=_SHOWS_WITHIN_S)
    except OSError:
        return False
    return is_over(shown.encode(), time.time())


async def _replace_authority(
    here: ClusterDir, access: Access, *, wait_s: float, report: Report
) -> None:
    """Replace the lost CA on all machines: first trust both CAs, then install new certificates."""
    before = authority_before(here.path)
    await learn_to_trust(here, access, lost=(), wait_s=wait_s, report=report)
    leave_out(here.path, ())
    issue(here)
    report("installing a certificate from the new authority on every machine")
    planner = partial(plan_all, here.config, release=None)
    await access.roll(here, planner, lost=(), goes_on=(before,), wait_s=wait_s, report=report)
    for each in (before.parent / "apps" / BEFORE, before):
        await asyncio.to_thread(each.unlink, missing_ok=True)
    report("each machine stops trusting the lost authority once it has its final certificate")


async def _go_on_without(
    here: ClusterDir, names: Collection[str], access: Access, *, wait_s: float, report: Report
) -> int:
    """Make the other machines trust the new CA, so that `node replace` can replace these nodes."""
    lost = sorted({here.known(name) for name in names})
    if not authority_before(here.path).exists():
        text = (
            "--without only works in a directory made by `flightmode regain`, while the lost "
            f"authority is still trusted. Replace {lost[0]} first, then renew the certificates"
        )
        hint = f"flightmode node replace {lost[0]} --config {typed(here.path)}"
        raise RequestWrong(text, hint=hint)
    steps = await learn_to_trust(here, access, lost=lost, wait_s=wait_s, report=report)
    # Until now the operator has used a node's certificate.
    issue(here)
    leave_out(here.path, lost)
    tell_what_is_left(here, report)
    return steps


async def _renew_at_once(
    here: ClusterDir, access: Access, *, wait_s: float, report: Report
) -> None:
    """Install new certificates on all machines that answer.

    A dead one must not block the others.
    """
    issue(here)
    nodes, away = await nodes_that_answer(access, here)
    tell_later(away, report)
    apps = await apps_that_answer(access, here, report=report)
    try:
        # This skips the check for a flight, which needs valid certificates.
        await access.provision(here, [*nodes, *apps], extra={}, wait_s=wait_s, report=report)
    except FlightmodeError as failure:
        if failure.hint_text == failure.hint:
            failure.hint_text = f"{RENEWAL} --config {shlex.quote(str(here.path))}"
        raise


def issue(here: ClusterDir) -> None:
    """Issue new keys and certificates in the operator's directory.  Raises BundleMissing."""
    home = here.path.absolute().parent
    if not (home / "ca" / "ca.key").exists():
        raise BundleMissing(f"{home}/ca/ca.key is missing: certificates can't be issued without it")
    authority, apps = Authority.load(home / "ca"), applications.authority_of_apps(home)
    for name, node in here.config.nodes.items():
        authority.issue_node(name, [node.host]).save(home / "nodes" / name / "tls", "node")
        write_public(home / "nodes" / name / "tls" / APPS, apps.trusted)
    for name in here.config.provision.apps:
        applications.issue_app(home, name)
    issue_entries(here.config, home)
    issue_cache(here.config, home)
    authority.issue_client(OPERATOR).save(home / "operator", "client")
