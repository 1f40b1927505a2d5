"""The Telegram channel: sends to a chat through the user's own bot.

An alarm has a button.  Telegram keeps a press for 150 s, or until any client of the bot confirms
the update.  We read the updates without confirming them, so that several clusters and people can
share a bot.  The alarm also carries the signed link, in case a press gets lost.  The link can't
replace the button, because most phones can't reach a node.

Sources: Telegram Bot API, and Client.cpp of tdlib/telegram-bot-api.
"""

import contextlib
import hashlib
import random
from collections.abc import Sequence
from http import HTTPStatus
from typing import Any, Final

from flightmode.alerts.channels.http_client import ProviderHttpClient
from flightmode.alerts.channels.port import Notification, truncate_middle, utf16_length
from flightmode.errors import NotDelivered

SERVER: Final = "https://api.telegram.org"
_MAX_TEXT_LENGTH: Final = 4096
_UPDATES_PER_PAGE: Final = 100
_MAX_PAGES: Final = 10
_BUTTON_PRESS: Final = "callback_query"
"""The type of update that a press of a button causes."""
_HARMLESS_OFFSETS: Final = range(1, 100_000)
"""Offsets below all update IDs, which confirm nothing.  We pick one at random, because Telegram
delays or cuts short a call that repeats the last offset."""


class Telegram:
    """The `NotificationChannel` for one Telegram chat."""

    def __init__(self, token: str, chat: str, server: str = SERVER, *, sender: str = "") -> None:
        """`chat` is an ID or an @name, and may end in `:TOPIC`.

        A hash of `sender` tags our buttons, to tell them from those of another cluster with the same bot.
        """
        self._web = ProviderHttpClient("Telegram", f"{server}/bot{token}")
        self._chat, _, self._topic = chat.partition(":")
        self._sender_tag = hashlib.blake2s(sender.encode(), digest_size=4).hexdigest() if sender else ""

    @property
    def label(self) -> str:
        return "Telegram"

    async def send(self, note: Notification) -> str:
        """Deliver a note.  The receipt of an alarm is the chat's ID, if the address has only its name."""
        message: dict[str, Any] = {
            "chat_id": self._chat,
            "text": _format_text(note),
            "disable_notification": not note.loud,
            "link_preview_options": {"is_disabled": True},
        }
        if self._topic:
            message["message_thread_id"] = self._topic
        if note.question:
            callback_data = f"{note.question} {self._sender_tag}".rstrip()
            button = {"text": "I'm on it", "callback_data": callback_data}
            message["reply_markup"] = {"inline_keyboard": [[button]]}
        sent_message = await self._call_bot_api("sendMessage", message)
        if note.question and self._chat.startswith("@"):
            # `fetch_acks` recognizes the chat of a press by its ID.
            return _extract_chat_id(sent_message)
        return ""

    async def probe(self) -> None:
        await self._call_bot_api("getChat", {"chat_id": self._chat})

    async def fetch_acks(self, receipts: Sequence[tuple[str, str]]) -> Sequence[str]:
        """Return the IDs whose button was pressed in this chat within the last 150 s."""
        awaited = {(ack_id, chat_id or self._chat) for ack_id, chat_id in receipts}
        if not awaited:
            return ()
        acknowledged = []
        for press in await self._fetch_button_presses():
            ack_id, _, sender_tag = str(press.get("data", "")).partition(" ")
            if sender_tag == self._sender_tag and (ack_id, _extract_chat_id(press.get("message"))) in awaited:
                acknowledged.append(ack_id)
                await self._answer_button_press(press["id"])
        return acknowledged

    async def _fetch_button_presses(self) -> list[dict[str, Any]]:
        """Fetch the bot's button presses, and leave them in place for its other clients."""
        offset = random.choice(_HARMLESS_OFFSETS)
        updates: list[dict[str, Any]] = []
        for _ in range(_MAX_PAGES):
            updates = await self._call_bot_api("getUpdates", {"offset": offset, "timeout": 0}) or []
            if len(updates) < _UPDATES_PER_PAGE or _BUTTON_PRESS in updates[0]:
                break
            # Other updates stay for a day, and have filled the page, so no client could see past them.
            # Confirm, and thereby drop, those that come before the first press.
            press_ids = [update["update_id"] for update in updates if _BUTTON_PRESS in update]
            offset = press_ids[0] if press_ids else updates[-1]["update_id"] + 1
        return [update[_BUTTON_PRESS] for update in updates if _BUTTON_PRESS in update]

    async def _answer_button_press(self, press_id: str) -> None:
        """Stop the button's spinner.  A failure is ignored, so that the acknowledgement is not lost."""
        answer = {"callback_query_id": press_id, "text": "Thank you. Nobody else will be called."}
        with contextlib.suppress(NotDelivered):
            await self._call_bot_api("answerCallbackQuery", answer)

    async def find_button_problem(self) -> str:
        """Return why no button press can reach us, or an empty string.  Raises NotDelivered."""
        webhook = await self._call_bot_api("getWebhookInfo", {})
        if webhook.get("url"):
            return "the Telegram bot has a webhook, which gets all presses of the button"
        if _BUTTON_PRESS not in webhook.get("allowed_updates", (_BUTTON_PRESS,)):
            return "another program has set the Telegram bot to ignore presses of the button"
        return ""

    async def stop_ringing(self, receipt: str) -> None:
        """Do nothing: these messages ring only once."""

    async def close(self) -> None:
        await self._web.close()

    async def _call_bot_api(self, method: str, parameters: dict[str, Any]) -> Any:
        """Call a method of the Bot API, and return its result.  Raises NotDelivered."""
        try:
            answer = await self._web.request_json("POST", f"/{method}", json=parameters)
        except NotDelivered as failure:
            if failure.status != HTTPStatus.CONFLICT:
                raise
            text = "the Telegram bot has a webhook, or another program reads its updates: HTTP 409"
            raise NotDelivered(text, refused=True, status=failure.status) from None
        if answer.get("ok") is not True:
            raise NotDelivered(f"Telegram refused {method}")
        return answer.get("result")


def _format_text(note: Notification) -> str:
    """Return the message's text.  If it is too long, the body is shortened and the link stays whole."""
    text = f"{note.title}\n\n{note.body}"
    if note.link:
        text += f"\n\nIf the button does not thank you, open: {note.link}"
    return truncate_middle(text, _MAX_TEXT_LENGTH, utf16_length)


def _extract_chat_id(message: dict[str, Any] | None) -> str:
    """Return the ID of the chat that a message belongs to.  Empty if Telegram has left it out."""
    if not message:
        return ""
    chat = message.get("chat") or {}
    return str(chat.get("id", ""))
