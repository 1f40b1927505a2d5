"""`/processes`: the release of each process on this node, and of the proxies that ask it."""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final

from pydantic import Field
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import GET, ApiAnswer, Route
from flightmode.api.server.auth import OWNER_OR_PROXY, WITNESS, caller_of
from flightmode.machine.processes import Installation, inspect_installation
from flightmode.model.hosts.host_process_releases import USER_AGENT
from flightmode.model.text.printable import escape_unprintable

PATH: Final = "/processes"
_FRESH_S: Final = 5.0
"""A proxy asks one of the nodes at least once a second."""
_MOST_RELEASES: Final = 8
"""For each application's machine.  A faulty one must not fill this node's memory."""
_LONGEST: Final = 100


class ProcessRelease(ApiAnswer):
    """A process on this node."""

    name: str = Field(description="agent | API | steward | fence")
    release: str


class ProcessesAnswer(ApiAnswer):
    """The releases that this node sees."""

    installed: str | None = Field(
        description="The release that this node starts next; null: `provision` did not install it."
    )
    installed_wall_s: float | None = Field(description="When that release was installed.")
    processes: tuple[ProcessRelease, ...]
    proxies: dict[str, tuple[str, ...]] = Field(
        description="For each application's machine, the releases of its proxies that asked this "
        "node in the last 5 seconds. An empty text is an older release that does not name itself."
    )


_LIST_PROCESSES: Final = GET(
    PATH,
    "processes",
    "The release that each process on this node runs, and each proxy that asks this node.",
    {200: "The releases."},
    ProcessesAnswer,
    admits=OWNER_OR_PROXY | WITNESS,
)


@dataclass(frozen=True, slots=True)
class ProcessRoutes:
    """Answers `/processes`, and remembers the proxies that ask this node for the primary."""

    now_s: Callable[[], float]
    apps: Collection[str]
    look: Callable[[], Installation | None] = inspect_installation
    _asked_s: dict[str, dict[str, float]] = field(default_factory=dict)

    def record_proxy_release(self, request: Request) -> None:
        """Remember the release of the proxy that sent this request."""
        name = caller_of(request).name
        if name not in self.apps:
            return
        agent = request.headers.get("user-agent", "")[:_LONGEST]
        release = agent.removeprefix(USER_AGENT) if agent.startswith(USER_AGENT) else ""
        fresh = self._recent_proxy_releases(name)
        if release in fresh or len(fresh) < _MOST_RELEASES:
            self._asked_s[name] = {**fresh, release: self.now_s()}

    def list_routes(self) -> list[Route]:
        return [(_LIST_PROCESSES, self.list_processes)]

    async def list_processes(self, _: Request) -> Response:
        here = await asyncio.to_thread(self.look)
        found = sorted({(each.name, each.release) for each in here.processes} if here else ())
        answer = ProcessesAnswer(
            installed=None if here is None else here.release,
            installed_wall_s=None if here is None else here.installed_wall_s,
            processes=tuple(ProcessRelease(name=name, release=release) for name, release in found),
            proxies={name: tuple(map(escape_unprintable, self._recent_proxy_releases(name))) for name in self.apps},
        )
        return JSONResponse(answer.model_dump(mode="json"))

    def _recent_proxy_releases(self, name: str) -> dict[str, float]:
        asked = self._asked_s.get(name, {}).items()
        return {release: at_s for release, at_s in asked if self.now_s() - at_s <= _FRESH_S}
