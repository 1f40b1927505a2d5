"""Reports from proxies about waiting or refused clients.  Only alerts depend on them.

They stay in memory briefly and never reach etcd, because an application machine may be compromised.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from pydantic import Field
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.routes import bodies
from flightmode.api.routes.status import Answer
from flightmode.api.server.auth import Access
from flightmode.errors import NotAllowed
from flightmode.model.printable import printable

PATH: Final = "/clients"
_FRESH_S: Final = 30.0
"""A proxy repeats its report every ten seconds while the problem lasts."""
_MOST: Final = 100


class ClientsBody(bodies.Body):
    """A proxy's report that clients are waiting for a server or were refused."""

    turned_away: int = Field(ge=0, description="How many clients were refused in the last minute.")
    waits_s: float = Field(
        ge=0, description="How long the first client in the queue has been waiting."
    )
    served: bool = Field(description="Whether the proxy served other clients in the last minute.")
    why: str = Field("", max_length=300, description="Why the last login to a server failed.")


class ClientsOfProxy(Answer):
    """The latest `ClientsBody` from one proxy."""

    proxy: str = Field(description="The name on the certificate of the proxy's machine.")
    ago_s: float
    turned_away: int
    waits_s: float
    served: bool
    why: str


class ClientsAnswer(Answer):
    """Every proxy that has reported to this node in the last 30 seconds."""

    proxies: tuple[ClientsOfProxy, ...]


@dataclass(frozen=True, slots=True)
class Clients:
    """Handles GET and POST of /clients."""

    access: Access
    now_s: Callable[[], float]
    _said: dict[str, tuple[float, ClientsBody]] = field(default_factory=dict)

    async def hear(self, request: Request) -> Response:
        name = self.access.proxy(request)
        if name is None:
            raise NotAllowed("this needs an application machine's certificate")
        body, now_s = await bodies.read(request, ClientsBody), self.now_s()
        self._forget(now_s)
        if name in self._said or len(self._said) < _MOST:
            self._said[name] = now_s, body
        return Response(status_code=204)

    async def clients(self, request: Request) -> Response:
        self.access.reader(request)
        now_s = self.now_s()
        self._forget(now_s)
        found = tuple(
            ClientsOfProxy(
                proxy=name,
                ago_s=round(now_s - since_s, 3),
                turned_away=body.turned_away,
                waits_s=body.waits_s,
                served=body.served,
                why=printable(body.why),
            )
            for name, (since_s, body) in sorted(self._said.items())
        )
        return JSONResponse(ClientsAnswer(proxies=found).model_dump())

    def _forget(self, now_s: float) -> None:
        old = [name for name, (since_s, _) in self._said.items() if now_s - since_s > _FRESH_S]
        for name in old:
            del self._said[name]
