"""`flightmode deploy`, `rollback`, `releases` and `restart --app` ask the cluster.  The first three fall back to SSH.

A repeated rollback must not go back a second release.  So a rollback names its release whenever the
record knows it, and a rollback to the release that is already the good one does nothing.  The owner's
computer keeps that name until a command has seen the rollback end.
"""

import json
import math
import secrets
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from typing import Final

from pydantic import ValidationError

from flightmode.changes_made import note_change
from flightmode.config.app import Application
from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.errors import (
    DeployOutcomeUnknown,
    FlightmodeError,
    HostUnreachable,
    MachineLeftOut,
    NodeUnreachable,
    NoEarlierRelease,
    ProjectUnfit,
    RequestRefused,
)
from flightmode.model.app.releases import (
    LARGEST_ARCHIVE_BYTES,
    PACKING_SETTINGS,
    RELEASE_SETTINGS,
    DeployResult,
    OrderKind,
    OrderOutcome,
    OrderRequest,
    ReleaseOrder,
    ReleasesRecord,
)
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.ci.secret import SECRET_VARIABLE, CiAccess
from flightmode.parts.app.deploy.orders.client import (
    OrderClient,
    describe_order,
    find_outcome,
    is_same_order,
    require_result,
)
from flightmode.parts.app.deploy.orders.upload import TRANSIENT_ERRORS
from flightmode.parts.app.deploy.over_ssh import Deployer
from flightmode.parts.app.deploy.owner_files import read_owner_files
from flightmode.parts.app.deploy.rules.kept_releases import find_kept_release
from flightmode.parts.app.deploy.rules.next_step import find_rollback_release
from flightmode.parts.app.deploy.rules.orders import Orderer, aim_rollback, gives_way
from flightmode.parts.app.machines.trusted_digests import DIGESTS, DigestFile, compute_digest
from flightmode.parts.app.release.archive import PackedRelease
from flightmode.pki.private_files import write_private
from flightmode.store import codec

UNSEEN_ROLLBACK: Final = "unseen-rollback.json"
"""The file in the cluster's directory that has the `UnseenRollback`."""


@dataclass(frozen=True, slots=True)
class ClusterPacking:
    """What CI learns from the cluster, to pack a release."""

    app: Application
    architecture: str
    """A node's `uname -m`."""


@dataclass(frozen=True, slots=True)
class UnseenRollback:
    """A rollback that this computer has asked for, and whose end it has not seen."""

    order_id: str = ""
    release: str = ""
    """Empty if the conductor was left to choose it."""


@dataclass(frozen=True, slots=True)
class OwnerOrders:
    """Orders from the owner's computer, which has the cluster's directory and SSH."""

    deployer: Deployer
    during_flight: bool = False

    async def deploy_commit(self, packed: PackedRelease, *, despite_findings: bool = False) -> DeployResult:
        """Deploy a commit by an order, or over SSH if the cluster can't take one."""
        async with AsyncExitStack() as stack:
            client = await self._open_client(stack)
            try:
                lacking = await client.find_nodes_without_orders()
            except TRANSIENT_ERRORS as failure:
                # Without a web entry nothing is drained, so a deploy over SSH doesn't need the nodes.
                if self.deployer.cluster_dir.config.entry.domains:
                    raise NodeUnreachable(
                        "the cluster takes no order. Repair the nodes first, or go back one "
                        f"release with `flightmode rollback`, which works without them.\nCause: {failure.message}",
                        hint=failure.hint_text,
                        changed_nothing=True,
                    ) from failure
                obstacle = failure.message
            else:
                obstacle = _describe_nodes_without_orders(lacking) if lacking else _describe_oversized_archive(packed)
            if obstacle:
                self.deployer.report(f"Using SSH: {obstacle}")
                result = await self.deployer.deploy_commit(packed, despite_findings=despite_findings)
            else:
                result = await self._order_deploy(client, packed, despite_findings=despite_findings)
        self._forget_rollback()
        return result

    async def rollback(self, chosen: str | None = None) -> DeployResult:
        """Go back one release or to the chosen one, by an order, or over SSH if the cluster can't carry one out."""
        self.deployer.refuse_without_app()
        unseen = self._read_unseen_rollback()
        async with AsyncExitStack() as stack:
            try:
                client = await self._open_client(stack)
                lacking = await client.find_nodes_without_orders()
            except FlightmodeError as failure:
                cause = failure.message
            else:
                if not lacking:
                    return await self._order_rollback(client, unseen, chosen)
                cause = _describe_nodes_without_orders(lacking)
        if chosen is not None:
            return await self._roll_back_by_ssh(chosen, cause, is_chosen=True)
        if unseen.order_id and not unseen.release:
            self._forget_rollback()
            raise DeployOutcomeUnknown(
                "it is unknown whether your last `rollback` has gone back. Look at your site."
                f"\nIf you repeat the command, it goes back from the release that runs now.\nCause: {cause}",
                changed_nothing=True,
            )
        return await self._roll_back_by_ssh(unseen.release, cause)

    async def restart(self, process: str) -> tuple[str, ...]:
        """Order a restart, and return the machines."""
        async with AsyncExitStack() as stack:
            client = await self._open_client(stack)
            if lacking := await client.find_nodes_without_orders():
                text = f"{_describe_nodes_without_orders(lacking)}.\nUpgrade or provision the cluster."
                raise RequestRefused(text, hint="flightmode upgrade", changed_nothing=True)
            request = OrderRequest(secrets.token_hex(8), OrderKind.RESTART, process=process)
            machines = require_result(await client.carry_out(request)).restarted
        for machine in machines:
            note_change(f"restart {process}", machine)
        return machines

    async def fetch_record(self) -> ReleasesRecord:
        """Return the cluster's record.  If the nodes don't know the releases, read them from the machines."""
        self.deployer.refuse_without_app()
        record = ReleasesRecord()
        async with AsyncExitStack() as stack:
            try:
                client = await self._open_client(stack)
                lacking = await client.find_nodes_without_orders()
            except FlightmodeError as failure:
                cause = failure.message
            else:
                record = client.record
                cause = _describe_nodes_without_orders(lacking) if lacking else "the nodes know no release"
        if record.deploys is not None:
            return record
        self.deployer.report(f"Using SSH: {cause}")
        return replace(record, deploys=await self.deployer.read_record())

    async def fetch_architecture(self) -> str:
        """Return a node's `uname -m`."""
        async with AsyncExitStack() as stack:
            client = await self._open_client(stack)
            try:
                if lacking := await client.find_nodes_without_orders():
                    text = f"{_describe_nodes_without_orders(lacking)}, so no image can be deployed."
                    raise RequestRefused(
                        f"{text}\nUpgrade or provision the cluster.", hint="flightmode upgrade", changed_nothing=True
                    )
                _, architecture = await client.fetch_packing_settings()
            except TRANSIENT_ERRORS as failure:
                raise NodeUnreachable(
                    "no node tells its architecture, which the image must fit. Repair the nodes, "
                    f"or set `app.image.platform`.\nCause: {failure.message}",
                    hint=failure.hint_text,
                    changed_nothing=True,
                ) from failure
        return architecture

    async def _open_client(self, stack: AsyncExitStack) -> OrderClient:
        cluster_dir = self.deployer.cluster_dir
        certificate = cluster_dir.find_operator_cert(None, None)
        nodes = list_database_nodes(cluster_dir.config)
        cluster = await stack.enter_async_context(operator_client(cluster_dir, certificate, None, nodes))
        return OrderClient(cluster, self.deployer.report, Orderer.OWNER, nodes)

    async def _order_deploy(
        self, client: OrderClient, packed: PackedRelease, *, despite_findings: bool
    ) -> DeployResult:
        # No finding may stop the recovery of a site that has served before, and a new cluster can't know that it has.
        was_seen_serving = self.deployer.cluster_dir.restore_marker.exists() or self._open_digests().has_served()
        deploys = client.record.deploys
        is_recovery = was_seen_serving and not (deploys and deploys.good)
        request = replace(
            self._build_request(OrderKind.DEPLOY, packed.release),
            digest=compute_digest(packed.archive),
            stops_at_findings=not despite_findings and not is_recovery,
            pauses=self.deployer.pauses,
        )
        return require_result(await self._carry_out(client, request, packed))

    async def _order_rollback(self, client: OrderClient, unseen: UnseenRollback, chosen: str | None) -> DeployResult:
        """Remember the rollback on this computer, order it, and use SSH if the cluster stops answering."""
        release = _find_previous_release(client.record)
        if chosen is not None:
            release = _complete_release_name(client.record, chosen)
        elif reached := _find_reached_release(unseen, client.record):
            release = reached
            text = f"The cluster has gone back to {release} since your last `rollback`, so this goes no further."
            self.deployer.report(Caution(f"{text} To go back one more release, repeat the command."))
        request = replace(self._build_request(OrderKind.ROLLBACK, release), is_chosen=chosen is not None)
        open_order = client.record.order
        watched_request = request
        if open_order is not None and gives_way(open_order, request, Orderer.OWNER):
            request = aim_rollback(client.record, request)
            watched_request = request
            release = request.release
            self._warn_of_giving_up(open_order)
        elif open_order is not None and is_same_order(open_order.request, request):
            watched_request = open_order.request
        self._remember_rollback(UnseenRollback(watched_request.id, watched_request.release))
        try:
            outcome = await self._carry_out(client, request)
        except FlightmodeError as failure:
            if not release and not client.may_be_ordered:
                self._forget_rollback()
            is_unanswered = isinstance(failure, (*TRANSIENT_ERRORS, DeployOutcomeUnknown))
            # Without the release's name, SSH and the order could each go back one release.
            may_go_too_far = not release and (client.may_be_ordered or request.gives_up)
            if not is_unanswered or client.is_conducted or may_go_too_far:
                raise
            return await self._roll_back_by_ssh(release, failure.message, is_chosen=request.is_chosen)
        return await self._finish_rollback(outcome, client.record)

    async def _finish_rollback(self, outcome: OrderOutcome, record: ReleasesRecord) -> DeployResult:
        """Return the result or raise the error, but use SSH if a runner did not answer.

        The rollback stays remembered wherever the user may repeat the command, which must then go no further.
        """
        request = outcome.order.request
        error = outcome.error
        if error is None:
            self._forget_rollback()
            return require_result(outcome)
        lacks_machine = error.code in (MachineLeftOut.code, HostUnreachable.code)
        if request.gives_up and not (lacks_machine and request.release):
            return require_result(outcome)
        if not lacks_machine:
            self._forget_rollback()
        elif not _is_settled_at(record, request.release):
            # A machine's runner does not answer, and nothing was changed.
            cause = error.message.partition("\n")[0]
            return await self._roll_back_by_ssh(request.release, cause, is_chosen=request.is_chosen)
        elif request.without:
            # A rollback with --without ends with this error even if it has worked.
            self._forget_rollback()
        return require_result(outcome)

    def _warn_of_giving_up(self, order: ReleaseOrder) -> None:
        if order.request.kind is OrderKind.CATCH_UP:
            return
        text = f"Giving up {describe_order(order)}."
        if order.request.kind is OrderKind.DEPLOY:
            instance = self.deployer.cluster_dir.config.app.instance
            text += " The rollback waits for a running build or migration. To end that, type this on its machine:"
            text += f" `systemctl stop {instance.build_unit} {instance.migrate_unit}`"
        self.deployer.report(Caution(text))

    async def _roll_back_by_ssh(self, release: str, cause: str, *, is_chosen: bool = False) -> DeployResult:
        self.deployer.report(f"Using SSH: {cause}")
        try:
            result = await self.deployer.rollback(to=release, is_chosen=is_chosen)
        except NoEarlierRelease:
            # Others have deployed since, so the name must not stop the next rollback too.
            self._forget_rollback()
            raise
        self._forget_rollback()
        return result

    async def _carry_out(
        self, client: OrderClient, request: OrderRequest, packed: PackedRelease | None = None
    ) -> OrderOutcome:
        outcome = await client.carry_out(request, packed)
        if client.record.deploys is not None:
            self._open_digests().note_record(client.record.deploys)
        return outcome

    def _build_request(self, kind: OrderKind, release: str) -> OrderRequest:
        app = self.deployer.cluster_dir.config.app
        return OrderRequest(
            secrets.token_hex(8),
            kind,
            release,
            without=tuple(self.deployer.without),
            settings=app.model_dump(mode="json", include=set(RELEASE_SETTINGS)),
            owner_files=read_owner_files(self.deployer.cluster_dir, self.deployer.report),
            during_flight=self.during_flight,
        )

    def _open_digests(self) -> DigestFile:
        cluster_dir = self.deployer.cluster_dir
        path = cluster_dir.home / DIGESTS if cluster_dir.config.provision.apps else None
        return DigestFile(path, self.deployer.report)

    def _read_unseen_rollback(self) -> UnseenRollback:
        try:
            return codec.load(UnseenRollback, (self.deployer.cluster_dir.home / UNSEEN_ROLLBACK).read_bytes())
        except OSError, FlightmodeError:
            return UnseenRollback()

    def _remember_rollback(self, unseen: UnseenRollback) -> None:
        path = self.deployer.cluster_dir.home / UNSEEN_ROLLBACK
        try:
            write_private(path, codec.dump(unseen))
        except OSError as failure:
            text = f"{path} can't be written: {failure.strerror}. If this command is interrupted,"
            self.deployer.report(Caution(f"{text} see `flightmode status` before you repeat it."))

    def _forget_rollback(self) -> None:
        with suppress(OSError):
            (self.deployer.cluster_dir.home / UNSEEN_ROLLBACK).unlink()


@dataclass(frozen=True, slots=True)
class CiOrders:
    """Orders from CI, which has only its secret.  The cluster uses its own settings."""

    access: CiAccess
    report: Report
    without: tuple[str, ...] = ()
    during_flight: bool = False
    pauses: bool = False
    """Whether a deploy has `--pause`."""

    async def fetch_packing_settings(self) -> ClusterPacking:
        """Ask a node how to pack a release."""
        async with AsyncExitStack() as stack:
            settings, architecture = await (await self._open_client(stack)).fetch_packing_settings()
        packing_settings = {key: settings[key] for key in PACKING_SETTINGS if key in settings}
        try:
            # Through JSON, because otherwise pydantic doesn't accept a list for a tuple.
            return ClusterPacking(Application.model_validate_json(json.dumps(packing_settings)), architecture)
        except ValidationError as failure:
            key = ".".join(map(str, failure.errors()[0]["loc"]))
            text = f"this Flightmode can't read the cluster's app.{key}. Install the cluster's release of it in CI"
            raise RequestRefused(text, hint="flightmode --version") from None

    async def deploy_commit(self, packed: PackedRelease, *, despite_findings: bool = False) -> DeployResult:
        """Deploy a commit by an order."""
        if excess := _describe_oversized_archive(packed):
            text = f"{excess}. Nothing was uploaded.\nMark large files as export-ignore in .gitattributes, "
            raise ProjectUnfit(f"{text}or deploy from the computer that has the cluster's directory.")
        request = replace(
            self._build_request(OrderKind.DEPLOY, packed.release),
            digest=compute_digest(packed.archive),
            stops_at_findings=not despite_findings,
            pauses=self.pauses,
        )
        async with AsyncExitStack() as stack:
            client = await self._open_client(stack)
            return require_result(await client.carry_out(request, packed))

    async def rollback(self, chosen: str | None = None) -> DeployResult:
        """Go back to the chosen release, or else by one.

        It never goes back by one twice in a row, because a CI job that is run again has no memory.
        """
        async with AsyncExitStack() as stack:
            client = await self._open_client(stack)
            record = client.record
            release = (
                self._choose_rollback_release(record) if chosen is None else _complete_release_name(record, chosen)
            )
            request = replace(self._build_request(OrderKind.ROLLBACK, release), is_chosen=chosen is not None)
            return require_result(await client.carry_out(request))

    async def fetch_record(self) -> ReleasesRecord:
        """Return the cluster's record."""
        async with AsyncExitStack() as stack:
            return (await self._open_client(stack)).record

    def _choose_rollback_release(self, record: ReleasesRecord) -> str:
        """Return the release for the order to name.  Raises NoEarlierRelease."""
        deploys = record.deploys
        will_join = record.order is not None and record.order.request.kind is OrderKind.ROLLBACK
        if deploys is None or will_join or deploys.target or record.deployed in (None, deploys.good):
            return _find_previous_release(record)
        rollback_kinds = (OrderKind.ROLLBACK, OrderKind.TRIAL)
        results = [outcome.result for outcome in record.outcomes if outcome.order.request.kind in rollback_kinds]
        advice = "You can name a release of `flightmode releases`, or deploy any commit with --commit."
        if all(result is None or result.release != deploys.good for result in results):
            text = f"CI goes back only from the release of the cluster's last deploy, and that is not {deploys.good}."
            raise NoEarlierRelease(f"{text}\n{advice}", changed_nothing=True)
        self.report(Caution(f"The cluster has already gone back to {deploys.good}, and CI goes no further. {advice}"))
        return deploys.good

    async def _open_client(self, stack: AsyncExitStack) -> OrderClient:
        client = OrderClient(await stack.enter_async_context(self.access.open_client()), self.report, Orderer.CI)
        if lacking := await client.find_nodes_without_orders():
            text = f"{_describe_nodes_without_orders(lacking)}, and {SECRET_VARIABLE} gives no SSH."
            text += "\nUpgrade or provision the cluster from the computer that has its directory."
            raise RequestRefused(text, hint="flightmode upgrade", changed_nothing=True)
        return client

    def _build_request(self, kind: OrderKind, release: str) -> OrderRequest:
        return OrderRequest(secrets.token_hex(8), kind, release, without=self.without, during_flight=self.during_flight)


def _describe_nodes_without_orders(nodes: Sequence[str]) -> str:
    return f"this release of Flightmode, or [app], is not yet on {' and '.join(nodes)}"


def _describe_oversized_archive(packed: PackedRelease) -> str:
    """Say why the cluster can't take this archive.  Empty if it can."""
    if len(packed.archive) <= LARGEST_ARCHIVE_BYTES:
        return ""
    size_mb = math.ceil(len(packed.archive) / 10**6)
    return f"the release's archive has {size_mb} MB, and the cluster takes at most {LARGEST_ARCHIVE_BYTES // 10**6} MB"


def _find_previous_release(record: ReleasesRecord) -> str:
    """Return where a rollback goes.  Empty if the record does not say: the conductor asks the machines."""
    try:
        return "" if record.deploys is None else find_rollback_release(record.deploys)
    except NoEarlierRelease:
        return ""


def _complete_release_name(record: ReleasesRecord, typed: str) -> str:
    """A mistyped name must not interrupt an open deploy.  Without a record, the conductor asks the machines."""
    return typed if record.deploys is None else find_kept_release(record.deploys, typed)


def _find_reached_release(unseen: UnseenRollback, record: ReleasesRecord) -> str:
    """Return the release that an earlier command wanted, if that is now the good one."""
    outcome = find_outcome(record, unseen.order_id)
    release = unseen.release if outcome is None else outcome.order.request.release
    return release if record.deploys is not None and release == record.deploys.good else ""


def _is_settled_at(record: ReleasesRecord, release: str) -> bool:
    """Whether that is the good release, and no change is under way."""
    return record.deploys is not None and bool(release) and record.deploys.good == release and not record.deploys.target
