"""The endpoints of drills."""

from typing import Final

from flightmode.api.endpoint import Endpoint
from flightmode.api.server.auth import (
    OWNER,
    OWNER_OR_DEPUTY,
    OWNER_OR_PROXY,
    PROXIES,
    WITNESS,
    Kind,
)
from flightmode.model import drill as paths
from flightmode.parts.drills.api import routes as drills
from flightmode.parts.drills.rules.look import PATH as LOOK_PATH

_SILENT: Final = {503: "etcd does not answer."}
_UNSURE: Final = {503: "etcd did not answer, so it may or may not be recorded. It may be repeated."}
_READERS: Final = OWNER_OR_PROXY | WITNESS | {Kind.DEPUTY}

DRILL_ENDPOINTS: Final = (
    Endpoint(
        "GET",
        paths.PATH,
        "drills",
        "The running drill, the last result of each kind, and the schedule's next time.",
        {200: "The drills.", **_SILENT},
        drills.DrillsNow,
        live=True,
        admits=_READERS,
    ),
    Endpoint(
        "POST",
        paths.PATH,
        "start_drills",
        "Run drills, one after the other. The cluster carries them out without the caller.",
        {
            202: "Accepted. `GET /drills` shows the progress. With an `id`, it may be repeated.",
            400: "The request names an unknown drill, or another cluster.",
            409: "The guard refuses, and nothing was touched.",
            503: "etcd did not answer, so the drill may or may not run.",
        },
        drills.DrillStarted,
        drills.DrillStart,
    ),
    Endpoint(
        "GET",
        paths.PLAN_PATH,
        "drill_plans",
        "What each drill would do now, or why it may not. `?kinds=primary,host` chooses some.",
        {200: "The plans.", 400: "There is no such drill.", **_SILENT},
        drills.DrillPlans,
        live=True,
        admits=OWNER_OR_DEPUTY,
    ),
    Endpoint(
        "POST",
        paths.ABORT_PATH,
        "abort_drills",
        "Abort the running drill, and drop the waiting ones.",
        {202: "Accepted.", 400: "The request is incomplete.", 404: "No drill runs.", **_UNSURE},
        drills.DrillStarted,
    ),
    Endpoint(
        "GET",
        paths.HISTORY_PATH,
        "drill_history",
        "The last results of each kind of drill, oldest first.",
        {200: "The results.", **_SILENT},
        drills.DrillHistory,
        live=True,
        admits=_READERS,
    ),
    Endpoint(
        "POST",
        paths.DISASTER_PATH,
        "store_disaster",
        "Store the result of a disaster drill.",
        {202: "Stored.", 400: "The result is incomplete, or of another kind.", **_UNSURE},
        drills.DrillStarted,
        drills.DrillResult,
    ),
    Endpoint(
        "POST",
        paths.HOLD_PATH,
        "hold_drills",
        "For commands that change the cluster: let no drill begin for five minutes, or end that.",
        {202: "Stored. The answer has the drills.", 400: "The request is incomplete.", **_UNSURE},
        drills.DrillsNow,
        drills.HoldBody,
    ),
    Endpoint(
        "POST",
        paths.WRITER_PATH,
        "hear_writer",
        "For proxies: report what the drill's writer has measured, and get its orders.",
        {200: "The writer's orders.", 400: "The report is incomplete.", **_SILENT},
        drills.WriterAnswer,
        drills.WriterBody,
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
