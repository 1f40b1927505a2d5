"""Parses a person's address, in Apprise's URL syntax, into a channel."""

from urllib.parse import parse_qs, unquote, urlsplit

from flightmode.errors import AddressWrong
from flightmode.notify.apprise_channel import Others
from flightmode.notify.ntfy import Ntfy
from flightmode.notify.port import Channel
from flightmode.notify.pushover import Pushover
from flightmode.notify.telegram import Telegram

_NTFY = "ntfy.sh"

HEARTBEAT_SECRET = "heartbeat-url"
"""The file in the secrets directory with the URL of a dead man's switch."""


def people_secret(person: str) -> str:
    """Return the name of the secrets file with that person's addresses, one per line."""
    return f"people-{person}"


def channel(address: str) -> Channel:
    """Build the channel for an address.  Raises AddressWrong if a part is missing."""
    url = urlsplit(address.strip())
    parts = [unquote(each) for each in url.path.split("/") if each]
    match url.scheme:
        case "ntfy" | "ntfys":
            return _ntfy(url.scheme, url.netloc, parts, parse_qs(url.query).get("token", [""])[0])
        case "tgram":
            chat = parts[-1] if parts else ""
            return Telegram(
                _needed(url.netloc, address, "the bot's token"), _needed(chat, address, "a chat")
            )
        case "pover":
            user, _, token = url.netloc.partition("@")
            return Pushover(
                _needed(user, address, "a user key"), _needed(token, address, "a token")
            )
        case "":
            text = f"{_shown(address)!r} is not an address: it needs a scheme such as ntfy://"
            raise AddressWrong(text)
        case _:
            return Others(address.strip())


def _ntfy(scheme: str, host: str, parts: list[str], token: str) -> Ntfy:
    """Build an ntfy channel.

    `ntfy://topic` is on ntfy.sh, and `ntfy://server/topic` on that server.
    """
    if not parts:
        return Ntfy(f"https://{_NTFY}", _needed(host, f"{scheme}://", "a topic"), token)
    user, _, server = host.rpartition("@")
    secure = scheme == "ntfys" or server == _NTFY
    return Ntfy(f"{'https' if secure else 'http'}://{server}", parts[0], token or user)


def _needed(part: str, address: str, what: str) -> str:
    if not part:
        raise AddressWrong(f"{_shown(address)} lacks {what}")
    return part


def _shown(address: str) -> str:
    """Shorten an address for messages, so that it shows no token."""
    scheme, colon, _ = address.partition("://")
    return f"{scheme}{colon}…" if colon else scheme[:12]
