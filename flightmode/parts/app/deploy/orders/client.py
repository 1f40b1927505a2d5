"""Submits an order to the cluster, and watches it.

The cluster does all the work, so nothing has to be undone if the command is killed.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

from flightmode.errors import (
    AgentUnavailable,
    DeployBusy,
    DeployOutcomeUnknown,
    FlightmodeError,
    WrongAnswer,
    error_from_code,
)
from flightmode.model.app.releases import (
    ORDERS_PATH,
    PATH,
    SETTINGS_PATH,
    DeployResult,
    OrderKind,
    OrderOutcome,
    OrderRequest,
    ReleaseOrder,
    ReleasesOverview,
    ReleasesRecord,
)
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.clients.api import ClusterClient, NodeResponse, error_from_response
from flightmode.operations.clients.https import RequestNotSent
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.orders.upload import TRANSIENT_ERRORS, ArchiveUpload
from flightmode.parts.app.deploy.rules.orders import Orderer, gives_way
from flightmode.parts.app.release.archive import PackedRelease, read_image
from flightmode.polling import Poll
from flightmode.store import codec

POLL_S: Final = 0.2
ACCEPT_S: Final = 15.0
"""How long the submission of an order is retried.  That outlasts an election in etcd."""
BEGIN_S: Final = 60.0
"""How long an order may wait for its first conductor."""
SILENT_S: Final = 300.0
"""How long the command waits while no node reports on the order."""
RENEW_S: Final = 900.0
"""How often an upload renews its earlier chunks.  Well below `KEPT_S` of `store/archives.py`."""
_LONG_POLL_S: Final = 15.0
_GOES_ON: Final = "The cluster goes on without this command. To watch again, type the same command."


class OrderClient:
    """A client for /releases, which uses any database node that answers."""

    def __init__(self, cluster: ClusterClient, report: Report, orderer: Orderer, nodes: Sequence[str] = ()) -> None:
        """`nodes` are the database nodes.  The default is all that `cluster` knows."""
        self._cluster = cluster
        self._report = report
        self._orderer = orderer
        self._nodes = list(nodes or cluster.nodes)
        self._answering = list[str]()
        self.record = ReleasesRecord()
        """The cluster's record, as it was last read."""
        self.may_be_ordered = False
        """Whether the cluster may have the order that `carry_out` was asked for."""
        self.is_conducted = False
        """Whether the cluster has accepted that order and may be carrying it out.  If not, a rollback can use SSH."""

    async def find_nodes_without_orders(self) -> list[str]:
        """Return the database nodes that have no [app] yet.

        If there are none, `record` has been read.  Raises a node's error if that was not possible.
        """
        replies = await asyncio.gather(*map(self._get_or_error, self._nodes))
        answers = [reply for reply in replies if isinstance(reply, NodeResponse)]
        if lacking := [answer.node for answer in answers if answer.status == 404]:
            return lacking
        usable = [answer for answer in answers if answer.status == 200]
        if not usable:
            failures = [error_from_response(answer) for answer in answers if answer.status != 200]
            failures += [reply for reply in replies if isinstance(reply, FlightmodeError)]
            raise self._cluster.all_failed_error(failures)
        self.record = codec.from_data(ReleasesOverview, usable[0].body).record
        self._answering = [answer.node for answer in usable]
        self._nodes.sort(key=lambda node: node not in self._answering)
        return []

    async def fetch_packing_settings(self) -> tuple[dict[str, Any], str]:
        """Return the keys of [app] that decide how a release is packed, and a node's `uname -m`."""
        body = await self._get_from_any_node(SETTINGS_PATH)
        settings = body.get("app") if isinstance(body, dict) else None
        if not isinstance(settings, dict):
            raise WrongAnswer("the nodes don't tell their settings of [app]")
        architecture = body.get("architecture")
        if not isinstance(architecture, str):
            raise WrongAnswer("the nodes don't tell their architecture")
        return settings, architecture

    async def carry_out(self, request: OrderRequest, packed: PackedRelease | None = None) -> OrderOutcome:
        """Submit the order, unless the same one is open, and watch it to its end.

        Raises the cluster's refusal, DeployBusy or DeployOutcomeUnknown.
        """
        try:
            order_id = await self._submit_or_join(request, packed)
            self.is_conducted = True
            return await self._watch(order_id)
        except asyncio.CancelledError:
            if self.may_be_ordered:
                self._report(Caution(_GOES_ON))
            raise

    async def _submit_or_join(self, request: OrderRequest, packed: PackedRelease | None) -> str:
        """Return the id of the order to watch."""
        while (order := self.record.order) is None or gives_way(order, request, self._orderer):
            try:
                await self._submit(request, packed)
            except DeployBusy:
                # Another order came first.
                await asyncio.sleep(POLL_S)
                await self._fetch_overview(PATH)
            else:
                return request.id
        if not is_same_order(order.request, request):
            raise DeployBusy(f"{describe_order(order)} has not ended", changed_nothing=True)
        self.may_be_ordered = True
        self._report(f"Watching {describe_order(order)}.")
        return order.request.id

    async def _submit(self, request: OrderRequest, packed: PackedRelease | None) -> None:
        """Upload the release, and post the order until a node accepts it.  Its id makes a retry harmless."""
        body = codec.to_data(request)
        if packed is not None:
            body["holders"] = await self._upload(packed)
        failures = dict[str, FlightmodeError]()
        is_in_doubt = False
        async for _ in Poll(ACCEPT_S, POLL_S):
            node = self._nodes[0]
            self.may_be_ordered = True
            try:
                await self._cluster.post_to(node, ORDERS_PATH, body)
            except FlightmodeError as failure:
                is_transient = isinstance(failure, TRANSIENT_ERRORS)
                is_in_doubt = is_in_doubt or (is_transient and _may_have_arrived(failure))
                self.may_be_ordered = is_in_doubt
                if isinstance(failure, DeployBusy) or not (is_transient or is_in_doubt):
                    raise
                failures[node] = failure
                self._move_to_end(node)
            else:
                return
        cause = self._cluster.all_failed_error(list(failures.values()))
        if is_in_doubt:
            raise DeployOutcomeUnknown(f"it is unknown whether the cluster has the order.\nCause: {cause.message}")
        raise cause

    async def _upload(self, packed: PackedRelease) -> Sequence[str]:
        """Upload the archive, and the layers of an image that no kept release has.  Return the nodes that have all."""
        holders: Sequence[str] = self._answering
        if packed.read_chunk is not None and (image := read_image(packed.archive)):
            known = {key for keys in self.record.layers.values() for key in keys}
            layers = [layer for layer in image.layers if layer.key not in known]
            size_mb = sum(layer.size for layer in layers) / 10**6
            self._report(f"uploading {len(layers)} of {len(image.layers)} layers, with {size_mb:.1f} MB")
            digests = list(dict.fromkeys(digest for layer in layers for digest in layer.chunks))
            holders = await self._upload_chunks(digests, packed.read_chunk, holders)
        return await ArchiveUpload(self._cluster, packed.archive, self._report).send_to(holders)

    async def _upload_chunks(
        self, digests: Sequence[str], read_chunk: Callable[[str], bytes], holders: Sequence[str]
    ) -> Sequence[str]:
        """Return the nodes that have all chunks.

        A node deletes an upload after an hour.  So a slow upload renews the earlier chunks, with one request each.
        """
        renewed_s = time.monotonic()
        for position, newest in enumerate(digests):
            is_renewal_due = time.monotonic() - renewed_s >= RENEW_S
            for digest in digests[: position + 1] if is_renewal_due else [newest]:
                chunk = await asyncio.to_thread(read_chunk, digest)
                holders = await ArchiveUpload(self._cluster, chunk, self._report).send_to(holders)
            if is_renewal_due:
                renewed_s = time.monotonic()
        return holders

    async def _watch(self, order_id: str) -> OrderOutcome:
        """Report each line once, and return the outcome.  Raises DeployOutcomeUnknown."""
        shown_lines = 0
        unclaimed_s = 0.0
        while True:
            overview, waited_s = await self._wait_for_news(order_id, shown_lines)
            if overview.progress.order_id == order_id:
                for line in overview.progress.lines[shown_lines:]:
                    text = escape_unprintable(line.text, keep="\n")
                    self._report(Caution(text) if line.is_caution else text)
                    shown_lines += 1
            if outcome := find_outcome(overview.record, order_id):
                return outcome
            if overview.record.order is not None and overview.record.order.starts == 0:
                unclaimed_s += waited_s + POLL_S
            if unclaimed_s >= BEGIN_S:
                self.is_conducted = False
                text = f"no database node has begun the order within {humanize_duration(BEGIN_S)}"
                text += ", so its outcome is unknown.\nIt stays open, and a steward may still carry it out."
                raise DeployOutcomeUnknown(text, hint="flightmode status")
            await asyncio.sleep(POLL_S)

    async def _wait_for_news(self, order_id: str, shown_lines: int) -> tuple[ReleasesOverview, float]:
        """Return an overview that has the order, and how long its request took.  Raises DeployOutcomeUnknown."""
        cause = ""
        async for _ in Poll(SILENT_S, POLL_S):
            asked_s = time.monotonic()
            try:
                overview = await self._fetch_overview(f"{PATH}?order={order_id}&after={shown_lines}")
            except FlightmodeError as failure:
                if not cause:
                    self._report(Caution("No node reports on the order at the moment. Trying again."))
                cause = failure.message
                continue
            order = overview.record.order
            if (order is not None and order.request.id == order_id) or find_outcome(overview.record, order_id):
                return overview, time.monotonic() - asked_s
            cause = "the cluster no longer has it"
        text = f"no node has reported on the order for {humanize_duration(SILENT_S)}, so its outcome is unknown."
        raise DeployOutcomeUnknown(f"{text}\n{_GOES_ON}\nCause: {cause}")

    async def _fetch_overview(self, path: str) -> ReleasesOverview:
        overview = codec.from_data(ReleasesOverview, await self._get_from_any_node(path))
        self.record = overview.record
        return overview

    async def _get_from_any_node(self, path: str) -> Any:
        failures = list[FlightmodeError]()
        for node in tuple(self._nodes):
            try:
                answer = await self._cluster.get_patiently(node, path, within_s=_LONG_POLL_S)
            except FlightmodeError as failure:
                failures.append(failure)
            else:
                if answer.status == 200:
                    return answer.body
                failures.append(error_from_response(answer))
            self._move_to_end(node)
        raise self._cluster.all_failed_error(failures)

    async def _get_or_error(self, node: str, path: str = PATH) -> NodeResponse | FlightmodeError:
        try:
            return await self._cluster.get(node, path)
        except FlightmodeError as failure:
            return failure

    def _move_to_end(self, node: str) -> None:
        """Ask this node last from now on, because a request to it has failed."""
        self._nodes.remove(node)
        self._nodes.append(node)


def _may_have_arrived(failure: FlightmodeError) -> bool:
    return not isinstance(failure, AgentUnavailable) and not isinstance(failure.__cause__, RequestNotSent)


def is_same_order(open_request: OrderRequest, request: OrderRequest) -> bool:
    """Whether the open order does what is asked for.

    Any open rollback does, unless the user has chosen another release.  Just before it ends, a new request would name
    the next older one.
    """
    if open_request.kind is not request.kind:
        return False
    if request.kind is OrderKind.ROLLBACK:
        return not request.is_chosen or open_request.release == request.release
    if request.kind is OrderKind.RESTART:
        return open_request.process == request.process
    # The name alone proves nothing, and the conductor may have added a suffix to it.
    return open_request.digest == request.digest and open_request.release.startswith(request.release)


def describe_order(order: ReleaseOrder) -> str:
    """Say what an order does, and whose it is."""
    request = order.request
    description = {
        OrderKind.DEPLOY: f"the deploy of {request.release}",
        OrderKind.ROLLBACK: f"the rollback to {request.release or 'the previous release'}",
        OrderKind.RESTART: f"the restart of {request.process}",
        OrderKind.CATCH_UP: "the catch-up of a machine",
        OrderKind.TRIAL: "the trial of the previous release",
    }[request.kind]
    return escape_unprintable(f"{description} (ordered by {order.by})")


def find_outcome(record: ReleasesRecord, order_id: str) -> OrderOutcome | None:
    """Return how that order has ended, if the record knows."""
    return next((outcome for outcome in record.outcomes if outcome.order.request.id == order_id), None)


def require_result(outcome: OrderOutcome) -> DeployResult:
    """Return the result, or raise the order's error with its original class."""
    if outcome.error is not None:
        error = outcome.error
        failure = error_from_code(error.code, error.message, escape_unprintable(error.hint))
        failure.hint_text = failure.hint_text or failure.hint
        raise failure
    if outcome.result is None:
        raise DeployOutcomeUnknown("the order has ended, but its outcome is unknown", hint="flightmode status")
    return outcome.result
