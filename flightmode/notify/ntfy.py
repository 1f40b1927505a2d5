"""The ntfy channel: a topic on ntfy.sh or on a private server.

An alarm has a button that publishes its ID to a second topic, which we poll.

Source: the manual of ntfy: publish as JSON, action buttons, and polling for messages.
"""

import json
from collections.abc import Sequence
from typing import Any, Final

from flightmode.errors import NotDelivered
from flightmode.notify.port import Note
from flightmode.notify.web import Web

_ANSWERS: Final = "-answers"
_SINCE: Final = "12h"
"""As long as ntfy keeps messages by default."""
_LOUD, _CALM = 5, 3


class Ntfy:
    """Implements `port.Channel`."""

    def __init__(self, server: str, topic: str, token: str = "") -> None:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        self._web = Web(f"ntfy at {server}", server, headers=headers)
        self._server, self._topic, self._headers = server.rstrip("/"), topic, headers
        self._token = token

    @property
    def label(self) -> str:
        return self._web.label

    async def send(self, note: Note) -> str:
        message: dict[str, Any] = {
            "topic": self._topic,
            "title": note.title,
            "message": note.body,
            "priority": _LOUD if note.loud else _CALM,
        }
        if note.question:
            message["actions"] = [self._button(note.question)]
        await self._web.json("POST", "/", json=message)
        return ""

    def _button(self, question: str) -> dict[str, Any]:
        return {
            "action": "http",
            "label": "I'm on it",
            "url": f"{self._server}/{self._topic}{_ANSWERS}",
            "method": "POST",
            "headers": self._headers,
            "body": question,
            "clear": True,
        }

    async def answers(self, receipts: Sequence[tuple[str, str]]) -> Sequence[str]:
        asked = {question for question, _ in receipts}
        if not asked:
            return ()
        path = f"/{self._topic}{_ANSWERS}/json"
        body = await self._web.ask("GET", path, params={"poll": "1", "since": _SINCE})
        return [said for said in map(_message, body.splitlines()) if said in asked]

    @property
    def has_token(self) -> bool:
        return bool(self._token)

    async def token_ends_wall_s(self) -> float | None:
        """Return when the token expires, or None if it never does.  Raises NotDelivered."""
        account = await self._web.json("GET", "/v1/account")
        for each in account.get("tokens") or ():
            if isinstance(each, dict) and each.get("token") == self._token:
                ends_s = each.get("expires")
                return float(ends_s) if isinstance(ends_s, int) and ends_s > 0 else None
        raise NotDelivered(f"{self.label} does not say when its token expires")

    async def hush(self, receipt: str) -> None:
        """Do nothing: these messages ring only once."""

    async def close(self) -> None:
        await self._web.close()


def _message(line: bytes) -> str:
    """The text of a published message; empty for the other lines of a subscription."""
    try:
        event = json.loads(line)
    except ValueError:
        return ""
    is_message = isinstance(event, dict) and event.get("event") == "message"
    return str(event.get("message", "")).strip() if is_message else ""
