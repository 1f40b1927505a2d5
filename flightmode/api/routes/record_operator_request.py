"""Records a person's request, and reads its outcome."""

from dataclasses import dataclass
from typing import Final

from flightmode.errors import RequestOpen, RequestUnknown
from flightmode.model.cluster.cluster_state import ClusterRequest, LeaderChange, RequestKind, RequestOutcome
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Put, Store, StoreSnapshot

PATIENCE_S: Final[dict[RequestKind, float]] = {
    RequestKind.SWITCHOVER: 60.0,
    RequestKind.FAILOVER: 120.0,
    RequestKind.PAUSE: 60.0,
    RequestKind.RESUME: 60.0,
    RequestKind.RESTART: 300.0,
    RequestKind.RELOAD: 60.0,
    RequestKind.REINIT: 86400.0,
    RequestKind.MAJOR_UPGRADE: 60.0,
}
"""After this time, an unfinished request expires and the leader ends it."""

FOR_EVERYBODY: Final = frozenset({RequestKind.SWITCHOVER, RequestKind.FAILOVER, RequestKind.PAUSE, RequestKind.RESUME})
"""Only one request of each of these kinds may be open, whichever node it names."""


@dataclass(frozen=True, slots=True)
class RequestProgress:
    """A request, and how it ended if it has."""

    request_id: str
    open: bool
    outcome: RequestOutcome | None


async def store_request(
    store: Store, cluster: str, request: ClusterRequest, wall_s: float, *also: tuple[Compare, Put]
) -> None:
    """Record a request in the store, in one transaction with the writes of `also`.

    Raises RequestOpen while another of its kind is open.  After StoreUnknown, look for its ID
    before sending it again.
    """
    key = keys.request(cluster, request.kind, request.node)
    snapshot = await store.read(keys.requests_prefix(cluster))
    for each, other in _decode_requests(snapshot):
        clash = each == key or (request.kind is other.kind and request.kind in FOR_EVERYBODY)
        if clash and other.expires_wall_s > wall_s and other.id != request.id:
            raise RequestOpen(_describe_open_request(other))
    entry = snapshot.entries.get(key)
    compare = Compare(key, 0 if entry is None else entry.mod_revision)
    compares, puts = zip((compare, Put(key, codec.dump(request))), *also, strict=True)
    done = await store.commit(compares, puts)
    if not done.succeeded:
        raise RequestOpen(f"another request arrived at the same time as this {request.kind}")


def _describe_open_request(request: ClusterRequest) -> str:
    node = "" if request.node is None else f" of {request.node}"
    return f"a {request.kind}{node} requested by {request.asked_by} is not finished yet"


async def read_request_progress(store: Store, cluster: str, request_id: str) -> RequestProgress:
    """Look up a request.  Raises RequestUnknown if it is neither open nor the last that ended.

    Only the last outcome of each kind and node is kept.
    """
    # One read, so that it can't miss a request that is just ending.
    snapshot = await store.read(keys.cluster_prefix(cluster))
    for key, entry in snapshot.entries.items():
        if key.startswith(keys.events_prefix(cluster)):
            outcome = codec.load_if_readable(RequestOutcome, entry.value)
            if outcome is not None and outcome.request_id == request_id:
                return RequestProgress(request_id, False, outcome)
        if not key.startswith(keys.requests_prefix(cluster)):
            continue
        request = codec.load_if_readable(ClusterRequest, entry.value)
        if request is not None and request.id == request_id:
            return RequestProgress(request_id, True, None)
    raise RequestUnknown(f"request {request_id} not found: it is unknown or too old")


def _decode_requests(snapshot: StoreSnapshot) -> list[tuple[str, ClusterRequest]]:
    """Return the requests that this version can read."""
    found = (
        (key, codec.load_if_readable(ClusterRequest, entry.value)) for key, entry in sorted(snapshot.entries.items())
    )
    return [(key, request) for key, request in found if request is not None]


async def read_leader_history(store: Store, cluster: str, count: int) -> tuple[LeaderChange, ...]:
    """The last `count` changes of leader, oldest first."""
    snapshot = await store.read(keys.history_prefix(cluster))
    entries = sorted(snapshot.entries.items())[-count:]
    return tuple(codec.load(LeaderChange, entry.value) for _, entry in entries)
