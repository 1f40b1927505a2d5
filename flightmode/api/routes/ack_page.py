"""The page behind an alert's signed link: one alarm, and a button to acknowledge it.

Opening it changes nothing, because mail scanners open every link.
"""

import html
import math
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from string import Template
from typing import Final

from starlette.requests import Request
from starlette.responses import HTMLResponse

from flightmode.alerts.rules.acks import LINK_LIFETIME_S, verify_link
from flightmode.alerts.rules.book import Alert
from flightmode.api.endpoint import ETCD_SILENT, GET, POST, Route
from flightmode.api.routes.alerts import AlertSources, write_acknowledgement
from flightmode.api.server.auth import ANYBODY
from flightmode.api.state.agent_state_interface import AgentStateReader

_PAGE = Template(Path(__file__).with_name("link.html").read_text(encoding="utf-8"))
_BUTTON = '<form method="post"><button>I\'m on it</button></form>'


_SHOW_ALERT: Final = GET(
    "/acknowledge/{link}",
    "link",
    "The page that an alert message links to: the alarm, and a button to acknowledge it.",
    {200: "HTML", 404: "HTML: the link has expired or is incomplete.", 503: ETCD_SILENT},
    signed=True,
    admits=ANYBODY,
)
_ACKNOWLEDGE_LINK: Final = POST(
    "/acknowledge/{link}",
    "follow",
    "Acknowledge the alarm from that page. The link authorizes this and nothing else.",
    {200: "HTML", 404: "HTML: the link has expired or is incomplete.", 503: ETCD_SILENT},
    signed=True,
    admits=ANYBODY,
)


@dataclass(frozen=True, slots=True)
class AckLinkRoutes:
    """Handles the signed links.

    `secret` is the key with which stewards sign.  Without it, no link is valid.
    """

    agent: AgentStateReader
    sources: AlertSources
    secret: str | None
    people: Mapping[str, float]
    """Each person's display name, and the time before which their links are void."""

    def list_routes(self) -> list[Route]:
        return [(_SHOW_ALERT, self.show_alert), (_ACKNOWLEDGE_LINK, self.acknowledge_link)]

    async def show_alert(self, request: Request) -> HTMLResponse:
        found = await self._find_linked_alert(request)
        if found is None:
            return _render_not_found()
        alert, _ = found
        if alert.acknowledged_by is not None:
            return _render_alert_page(alert, f"{alert.acknowledged_by} is taking care of it.")
        if not alert.is_open:
            return _render_alert_page(alert, "This alarm is resolved.")
        return _render_alert_page(alert, alert.signal.cause, _BUTTON)

    async def acknowledge_link(self, request: Request) -> HTMLResponse:
        """Acknowledge the alarm, because the button was pressed."""
        found = await self._find_linked_alert(request)
        if found is None:
            return _render_not_found()
        alert, who = found
        if alert.acknowledged_by is None:
            await write_acknowledgement(self.sources, alert, who, self.agent.wall_s())
        return _render_alert_page(alert, "Thank you: nobody else is called.")

    async def _find_linked_alert(self, request: Request) -> tuple[Alert, str] | None:
        """Return the link's alarm and its person, or None if the link is invalid or outdated."""
        given = request.path_params["link"]
        link = None if self.secret is None else verify_link(self.secret, given, self.agent.wall_s())
        if link is None or link.until_wall_s - LINK_LIFETIME_S < self.people.get(link.who, math.inf):
            return None
        book = await self.sources.read_book()
        found = [] if book is None else [a for a in book.alerts if a.acknowledgement_id == link.question]
        return (found[0], link.who) if found else None


def _render_alert_page(alert: Alert, text: str, button: str = "", status: int = 200) -> HTMLResponse:
    return _render_html(alert.signal.customers, text, button, status)


def _render_not_found() -> HTMLResponse:
    text = "This link has expired or is incomplete. Open the link in the newest message."
    return _render_html("There is no such alarm", text, "", 404)


def _render_html(title: str, text: str, button: str, status: int) -> HTMLResponse:
    page = _PAGE.substitute(title=html.escape(title), text=html.escape(text), button=button)
    return HTMLResponse(page, status)
