"""Uploads a release's archive to the database nodes, in parts that are small enough for a slow connection."""

import asyncio
import time
from collections.abc import Sequence
from typing import Final

from flightmode.errors import AgentUnavailable, FlightmodeError, NodeUnreachable, StoreUnknown, WrongAnswer
from flightmode.model.app.releases import ARCHIVES_PATH, CHUNK_BYTES
from flightmode.operations.clients.api import ClusterClient, error_from_response
from flightmode.operations.local.progress_events import Report
from flightmode.parts.app.machines.trusted_digests import compute_digest

TRANSIENT_ERRORS: Final = (NodeUnreachable, AgentUnavailable, StoreUnknown, WrongAnswer)
"""After these, the same request may succeed.  A truncated response is a WrongAnswer."""
STALLED_S: Final = 60.0
"""How long an upload may make no progress."""
GRACE_S: Final = 5.0
"""The minimum time that the other nodes get after the first one has the archive."""
RETRY_S: Final = 0.5
_FIRST_PART_BYTES: Final = 16 * 1024
_SMALLEST_PART_BYTES: Final = 1024
_QUICK_S: Final = 1.25
_SLOW_S: Final = 2.5
"""Half of the time in which a request must reach the API."""
_ANSWER_S: Final = 20.0
"""It is this long because the node hashes the whole file before it answers the last part."""
_REPORT_EVERY_S: Final = 30.0


class ArchiveUpload:
    """The upload of one archive to several nodes."""

    def __init__(self, cluster: ClusterClient, archive: bytes, report: Report) -> None:
        self._cluster = cluster
        self._archive = archive
        self._report = report
        self._path = f"{ARCHIVES_PATH}/{compute_digest(archive)}"
        self._reported_s = time.monotonic()

    async def send_to(self, nodes: Sequence[str]) -> tuple[str, ...]:
        """Send to all these nodes at once, and return those that have it.  Raises a node's error if none has."""
        began_s = time.monotonic()
        uploads = {node: asyncio.create_task(self._send_to_node(node)) for node in nodes}
        failures = list[FlightmodeError]()
        try:
            for upload in asyncio.as_completed(uploads.values()):
                failure = await upload
                if failure is None:
                    break
                failures.append(failure)
            else:
                raise self._cluster.all_failed_error(failures)
            # A second copy lets the deploy outlive a node, but is not worth more than twice the time.
            done, _ = await asyncio.wait(uploads.values(), timeout=max(GRACE_S, time.monotonic() - began_s))
            return tuple(node for node, task in uploads.items() if task in done and task.result() is None)
        finally:
            for task in uploads.values():
                task.cancel()
            await asyncio.gather(*uploads.values(), return_exceptions=True)

    async def _send_to_node(self, node: str) -> FlightmodeError | None:
        """Return None when the node has the archive, or else the error.  Each response has the next offset."""
        offset = 0
        furthest_offset = 0
        part_bytes = _FIRST_PART_BYTES
        advanced_s = time.monotonic()
        failure: FlightmodeError = WrongAnswer(f"{node} does not keep the release's archive")
        while time.monotonic() - advanced_s < STALLED_S:
            sent_s = time.monotonic()
            try:
                offset = await self._send_part(node, offset, part_bytes)
            except TRANSIENT_ERRORS as interruption:
                failure = interruption
                part_bytes = max(part_bytes // 4, _SMALLEST_PART_BYTES)
                await asyncio.sleep(RETRY_S)
                continue
            except FlightmodeError as refusal:
                return refusal
            if offset == len(self._archive):
                return None
            part_bytes = adapt_part_size(part_bytes, time.monotonic() - sent_s)
            if offset > furthest_offset:
                furthest_offset = offset
                advanced_s = time.monotonic()
                self._report_if_slow(node, offset)
        return failure

    async def _send_part(self, node: str, offset: int, part_bytes: int) -> int:
        """Return how many bytes the node has now."""
        size = len(self._archive)
        part = self._archive[offset : offset + part_bytes]
        path = f"{self._path}?offset={offset}&size={size}"
        answer = await self._cluster.post_bytes(node, path, part, within_s=_ANSWER_S)
        if answer.status not in (200, 202):
            raise error_from_response(answer)
        received = answer.body.get("received") if isinstance(answer.body, dict) else None
        if not isinstance(received, int) or not 0 <= received <= size:
            raise WrongAnswer(f"{node} does not say how much of the release's archive it has")
        return received

    def _report_if_slow(self, node: str, offset: int) -> None:
        if time.monotonic() - self._reported_s >= _REPORT_EVERY_S:
            self._reported_s = time.monotonic()
            self._report(f"still uploading: {node} has {100 * offset // len(self._archive)} %")


def adapt_part_size(part_bytes: int, took_s: float) -> int:
    """Return the size of the next part, given how long the last one took."""
    if took_s < _QUICK_S:
        return min(part_bytes * 2, CHUNK_BYTES)
    if took_s > _SLOW_S:
        return max(part_bytes // 2, _SMALLEST_PART_BYTES)
    return part_bytes
