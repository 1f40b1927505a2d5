"""A response cache: each answer is computed once per observation of the agent."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from flightmode.api.endpoint import Handler
from flightmode.api.state.agent_state_interface import AgentStateReader
from flightmode.model.cluster.view import View

KEPT_S: Final = 0.2
"""The longest lifetime of a response.
It states the observation's age, which grows if the agent stalls."""
_MOST: Final = 64
"""How many different responses are cached."""


@dataclass(slots=True)
class ResponseCache:
    """Caches the responses since the agent's last observation."""

    agent: AgentStateReader
    _view: View | None = None
    _answers: dict[tuple[str, bytes, bool], tuple[float, Response]] = field(default_factory=dict)

    def wrap_handler(self, handler: Handler, shows_all: Callable[[Request], bool]) -> Handler:
        """Wrap a handler with the cache.

        `shows_all` says whether a request may see more than strangers.
        """

        async def answer(request: Request) -> Response:
            if self._view is not self.agent.view or len(self._answers) > _MOST:
                self._view = self.agent.view
                self._answers.clear()
            key = (request.scope["path"], request.scope["query_string"], shows_all(request))
            now_s = self.agent.now_s()
            made_s, response = self._answers.get(key, (-KEPT_S, None))
            if response is None or now_s - made_s >= KEPT_S:
                response = await handler(request)
                self._answers[key] = now_s, response
            return response

        return answer
