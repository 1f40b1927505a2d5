"""The handlers of the page's endpoints.  They load the page's code with the first request."""

import asyncio
import importlib
from typing import TYPE_CHECKING

from starlette.requests import Request
from starlette.responses import Response

from flightmode.api.state.response_cache import Handler
from flightmode.parts.dashboard.api.sources import DashboardSources

if TYPE_CHECKING:
    from flightmode.parts.dashboard.api.handlers import DashboardHandlers


class DashboardRoutes:
    """Has every method of `DashboardHandlers`."""

    def __init__(self, means: DashboardSources) -> None:
        self._means = means
        self._handlers: DashboardHandlers | None = None
        self._loading = asyncio.Lock()

    def __getattr__(self, name: str) -> Handler:
        async def answer(request: Request) -> Response:
            handler: Handler = getattr(await self._load_handlers(), name)
            return await handler(request)

        return answer

    async def _load_handlers(self) -> "DashboardHandlers":
        async with self._loading:
            if self._handlers is None:
                # In a thread, because proxies must not wait for the imports.
                module = await asyncio.to_thread(importlib.import_module, f"{__package__}.handlers")
                self._handlers = module.DashboardHandlers(self._means)
        return self._handlers
