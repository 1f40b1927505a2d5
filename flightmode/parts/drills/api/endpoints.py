"""The endpoints of drills."""

from typing import Final

from flightmode.api.endpoint import Endpoint
from flightmode.api.server.auth import OWNER, OWNER_OR_DEPUTY, OWNER_OR_PROXY, PROXIES, WITNESS, CallerKind
from flightmode.model import drill
from flightmode.parts.drills.api import routes
from flightmode.parts.drills.rules.cluster_snapshot import PATH as LOOK_PATH

_SILENT: Final = {503: "etcd does not answer."}
_UNSURE: Final = {503: "etcd did not answer, so it may or may not be recorded. It may be repeated."}
_READERS: Final = OWNER_OR_PROXY | WITNESS | {CallerKind.DEPUTY}

DRILL_ENDPOINTS: Final = (
    Endpoint(
        "GET",
        drill.PATH,
        "drills",
        "The running drill, the last result of each kind, and the schedule's next time.",
        {200: "The drills.", **_SILENT},
        routes.DrillsNow,
        live=True,
        admits=_READERS,
    ),
    Endpoint(
        "POST",
        drill.PATH,
        "start_drills",
        "Run drills, one after the other. The cluster carries them out without the caller.",
        {
            202: "Accepted. `GET /drills` shows the progress. With an `id`, it may be repeated.",
            400: "The request names an unknown drill, or another cluster.",
            409: "The guard refuses, and nothing was touched.",
            503: "etcd did not answer, so the drill may or may not run.",
        },
        routes.DrillStarted,
        routes.DrillStart,
    ),
    Endpoint(
        "GET",
        drill.PLAN_PATH,
        "drill_plans",
        "What each drill would do now, or why it may not. `?kinds=primary,host` chooses some.",
        {200: "The plans.", 400: "There is no such drill.", **_SILENT},
        routes.DrillPlans,
        live=True,
        admits=OWNER_OR_DEPUTY,
    ),
    Endpoint(
        "POST",
        drill.ABORT_PATH,
        "abort_drills",
        "Abort the running drill, and drop the waiting ones.",
        {202: "Accepted.", 400: "The request is incomplete.", 404: "No drill runs.", **_UNSURE},
        routes.DrillStarted,
    ),
    Endpoint(
        "GET",
        drill.HISTORY_PATH,
        "drill_history",
        "The last results of each kind of drill, oldest first.",
        {200: "The results.", **_SILENT},
        routes.DrillHistory,
        live=True,
        admits=_READERS,
    ),
    Endpoint(
        "POST",
        drill.DISASTER_PATH,
        "store_disaster",
        "Store the result of a disaster drill.",
        {202: "Stored.", 400: "The result is incomplete, or of another kind.", **_UNSURE},
        routes.DrillStarted,
        routes.DrillResult,
    ),
    Endpoint(
        "POST",
        drill.HOLD_PATH,
        "hold_drills",
        "For commands that change the cluster: let no drill begin for five minutes, or end that.",
        {202: "Stored. The answer has the drills.", 400: "The request is incomplete.", **_UNSURE},
        routes.DrillsNow,
        routes.HoldBody,
    ),
    Endpoint(
        "POST",
        drill.WRITER_PATH,
        "hear_writer",
        "For proxies: report what the drill's writer has measured, and get its orders.",
        {200: "The writer's orders.", 400: "The report is incomplete.", **_SILENT},
        routes.WriterAnswer,
        routes.WriterBody,
        hears=True,
        admits=PROXIES,
    ),
    Endpoint(
        "GET",
        LOOK_PATH,
        "drill_look",
        "For stewards: the facts by which a drill takes its next step.",
        {200: "The facts. Their format may change with each release.", **_SILENT},
        live=True,
        admits=OWNER | WITNESS,
    ),
)
