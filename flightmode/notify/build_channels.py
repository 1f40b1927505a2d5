"""Turns a person's address, in Apprise's URL syntax, into a channel."""

import re
from collections.abc import Sequence
from urllib.parse import urlsplit

from flightmode.errors import AddressWrong
from flightmode.notify.address_parser import NotifyAddressParts, parse_address
from flightmode.notify.apprise_channel import AppriseChannel
from flightmode.notify.multi_target_channel import MultiTargetChannel
from flightmode.notify.ntfy import Ntfy
from flightmode.notify.port import NotificationChannel
from flightmode.notify.pushover import Pushover
from flightmode.notify.telegram import Telegram

_SERVER = re.compile(r"https?://(\[.*\]|[^:]*)(:\d*)?")
_TOPIC = re.compile(r"[\w-]+", re.ASCII)


def build_channel(address: str, sender: str = "") -> NotificationChannel:
    """Build the channel for an address.  Raises AddressWrong if a part is missing.

    `sender` tells this cluster from others that use the same Telegram bot.
    """
    targets = build_target_channels(address, sender)
    if len(targets) == 1:
        return targets[0]
    if isinstance(targets[0], Ntfy):
        # One channel, so that the topics share one poll within the server's limits.
        parts = parse_address(address.strip())
        return _build_ntfy_channel(parts, parts.targets)
    return MultiTargetChannel(targets)


def build_target_channels(address: str, sender: str = "") -> Sequence[NotificationChannel]:
    """Build a channel for each topic, chat or group of an address.  Raises AddressWrong."""
    address = address.strip()
    try:
        scheme = urlsplit(address).scheme
    except ValueError:
        raise AddressWrong(f"{_redact_address(address)} is not a valid URL") from None
    if not scheme:
        text = f"{_redact_address(address)!r} is not an address: it needs a scheme such as ntfy://"
        raise AddressWrong(text)
    if scheme not in ("ntfy", "ntfys", "tgram", "pover"):
        return [AppriseChannel(address)]
    parts = parse_address(address)
    if scheme == "tgram":
        _require_address_part(parts.token, address, "the bot's token")
        _require_address_part(parts.targets, address, "a chat")
        return [Telegram(parts.token, chat, sender=sender) for chat in parts.targets]
    if scheme == "pover":
        _require_address_part(parts.targets, address, "a user key")
        _require_address_part(parts.token, address, "a token")
        user, *groups = parts.targets
        first = Pushover(user, parts.token, devices=parts.devices)
        return [first, *(Pushover(group, parts.token) for group in groups)]
    _require_address_part(parts.targets, address, "a topic")
    if not _SERVER.fullmatch(parts.server) or not _TOPIC.fullmatch(parts.targets[0]):
        # Either may be a part of the password, which must not reach a log or ntfy.sh.
        raise AddressWrong(
            f"{_redact_address(address)} has an invalid port or topic. A topic consists of letters, digits, "
            "- and _. In a password, write %2F for /, %3F for ? and %23 for #"
        )
    return [_build_ntfy_channel(parts, [topic]) for topic in parts.targets]


def _build_ntfy_channel(parts: NotifyAddressParts, topics: Sequence[str]) -> Ntfy:
    login = (parts.user, parts.password) if parts.password else None
    return Ntfy(parts.server, topics[0], parts.token, login=login, also=topics[1:])


def _require_address_part(part: Sequence[str], address: str, what: str) -> None:
    if not part:
        raise AddressWrong(f"{_redact_address(address)} lacks {what}")


def _redact_address(address: str) -> str:
    """Shorten an address for messages, so that it shows no token."""
    scheme, colon, _ = address.partition("://")
    return f"{scheme}{colon}…" if colon else scheme[:12]
