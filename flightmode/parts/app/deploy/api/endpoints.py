"""Describes /releases and the paths below it.  Every node loads this module, even without [app]."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response

from flightmode.api.endpoint import ETCD_SILENT, GET, POST, ApiAnswer, Endpoint, RecordBody, Route
from flightmode.api.routes import bodies
from flightmode.api.server.auth import OWNER, OWNER_OR_DEPUTY, OWNER_OR_PROXY, CallerKind
from flightmode.errors import FlightmodeError
from flightmode.model.app import releases


class Releases(RecordBody[releases.ReleasesOverview]):
    """The releases, the open order, its progress and the last outcomes."""


class ReleaseOrderBody(RecordBody[releases.OrderSubmission]):
    """A deploy, a rollback or a restart."""


class ReleaseOrderAccepted(ApiAnswer):
    """The id of the order."""

    id: str


class ArchiveReceived(ApiAnswer):
    """How many bytes the node has.  Only a verified archive counts in full."""

    received: int


class PackingSettings(ApiAnswer):
    """The keys of [app] that packing a release needs, as far as they are set, and the node's `uname -m`."""

    app: dict[str, Any]
    architecture: str


class WantedRelease(ApiAnswer):
    """The release that all machines run between deploys; null: none, or unknown."""

    release: str | None


_NO_APP: Final = {404: "flightmode.toml has no `[app]`."}
_NOT_HERE: Final = {**_NO_APP, 503: f"{ETCD_SILENT} Or this node is the witness."}
_DEPLOYERS: Final = (OWNER - {CallerKind.TOKEN}) | {CallerKind.CI}
_ORDERERS: Final = OWNER_OR_DEPUTY | {CallerKind.CI}

GET_RELEASES: Final = GET(
    releases.PATH,
    "releases",
    "The releases, the open order and the last outcomes. With `?order=ID`, it waits up to 10 seconds for news.",
    {200: "The releases.", 400: "`after` is no number.", **_NOT_HERE},
    Releases,
    queries=(("after", "How many lines of that order's progress the caller has."),),
    live=True,
    admits=_ORDERERS,
)
GET_SETTINGS: Final = GET(
    releases.SETTINGS_PATH,
    "release_settings",
    "The settings with which a release is packed.",
    {200: "The settings.", **_NO_APP, 503: "This node is the witness, or can't read flightmode.toml."},
    PackingSettings,
    live=True,
    admits=_DEPLOYERS,
)
GET_WANTED: Final = GET(
    releases.WANTED_PATH,
    "wanted_release",
    "The name of the release that each machine should run.",
    {200: "The name.", **_NOT_HERE},
    WantedRelease,
    live=True,
    admits=OWNER_OR_PROXY,
)
PLACE_ORDER: Final = POST(
    releases.ORDERS_PATH,
    "order_release",
    "Deploy, roll back or restart the application. The cluster carries it out without the caller.",
    {
        202: "Accepted, now or earlier. `GET /releases` shows the progress.",
        400: "A field is wrong, or the owner is flying.",
        **_NO_APP,
        409: "Another order, a drill or a major upgrade is under way, or there is no earlier release.",
        503: "etcd did not answer, so it may or may not be recorded. It may be repeated.",
    },
    ReleaseOrderAccepted,
    ReleaseOrderBody,
    admits=_ORDERERS,
)
UPLOAD_ARCHIVE: Final = POST(
    f"{releases.ARCHIVES_PATH}/{{digest}}",
    "upload_release",
    "Upload up to 256 KiB of a release's archive, as `application/octet-stream`.",
    {
        200: "Continue at `received`.",
        400: "The archive is larger than 200 MB, or does not have this digest.",
        **_NO_APP,
        409: "The node has no room for it.",
        503: "This node is the witness.",
    },
    ArchiveReceived,
    queries=(("offset", "Where these bytes begin."), ("size", "The size of the whole archive.")),
    takes_bytes=True,
    admits=_DEPLOYERS,
)


def list_refusing_routes(build_error: Callable[[], FlightmodeError]) -> list[Route]:
    """Return the routes for the witness or a node without [app], which answer each request with that error."""

    async def refuse(endpoint: Endpoint, request: Request) -> Response:
        if endpoint.body is not None:
            await bodies.parse_body(request, endpoint.body)
        raise build_error()

    endpoints = (GET_RELEASES, GET_SETTINGS, GET_WANTED, PLACE_ORDER, UPLOAD_ARCHIVE)
    return [(endpoint, partial(refuse, endpoint)) for endpoint in endpoints]
