"""Runs Apprise for one address, in a child process: `python -m flightmode.alerts.channels.apprise_child`.

It reads a JSON object with the `address` from standard input.  The argument selects the action:

    (none)   send the object's `title` and `body` to the address
    read     print the parts of the address as JSON, for `address_parser.py`
    server   print the URL of the address's server, for a probe
"""

import json
import ssl
import sys
from typing import Any, Final
from urllib.parse import urlsplit

from flightmode.signals import reset_signals
from flightmode.trusted_authorities import accept_private_authorities

_EXIT_NOT_ACCEPTED: Final = 1
_EXIT_UNKNOWN_ADDRESS: Final = 2
_SELF_HOSTED_SERVICES: Final = ("JSON", "XML", "Form", "Gotify")
"""The services whose address names their server.  In other addresses, the host may be a token."""
_PUBLIC_URL_ATTRIBUTES: Final = {"Slack": "webhook_url", "Discord": "notify_url"}
"""For services with a fixed server, the attribute of Apprise's plugin class that holds its URL."""


def main() -> int:
    """Perform the action that the arguments select, and return the exit status."""
    # Imported here, because it costs 0.1 s and 20 MB.
    import apprise

    request = json.load(sys.stdin)
    arguments = sys.argv[1:]
    if arguments == ["read"]:
        parts = parse_address_parts(request["address"])
        json.dump(parts, sys.stdout)
        return 0 if parts else _EXIT_UNKNOWN_ADDRESS

    notifier = apprise.Apprise()
    if not notifier.add(request["address"]):
        return _EXIT_UNKNOWN_ADDRESS
    if arguments == ["server"]:
        print(find_server_url(notifier[0]))
        return 0
    # Apprise makes its own context for mail, and has no setting for this.
    create_context = ssl.create_default_context
    ssl.create_default_context = lambda *given, **named: accept_private_authorities(create_context(*given, **named))
    is_accepted = notifier.notify(title=request["title"], body=request["body"])
    return 0 if is_accepted else _EXIT_NOT_ACCEPTED


def find_server_url(plugin: Any) -> str:
    """Return the URL of the server to which this Apprise plugin sends.  Empty if that is unknown."""
    if getattr(plugin, "smtp_host", ""):
        scheme = "smtps" if plugin.secure_mode == "ssl" else "smtp"
        query = "" if plugin.verify_certificate else "?verify=no"
        return f"{scheme}://{plugin.smtp_host}:{plugin.port}{query}"
    if plugin.service_name in _SELF_HOSTED_SERVICES:
        return _format_http_server(plugin)
    attribute = _PUBLIC_URL_ATTRIBUTES.get(plugin.service_name, "")
    public_url = getattr(type(plugin), attribute, "")
    return f"https://{urlsplit(public_url).netloc}" if public_url else ""


def parse_address_parts(address: str) -> dict[str, Any]:
    """Return the fields of `address_parser.NotifyAddressParts`, as Apprise parses them.

    The result is empty if Apprise does not recognize the address.  Apprise raises an error if one
    of its parts is invalid.
    """
    # Only these three, because loading all of Apprise's plugins takes twice as long.
    from apprise.plugins.ntfy import NotifyNtfy
    from apprise.plugins.pushover import NotifyPushover
    from apprise.plugins.telegram import NotifyTelegram

    scheme, _, _ = address.partition(":")
    plugin_classes: dict[str, Any] = {"tgram": NotifyTelegram, "pover": NotifyPushover}
    plugin_class = plugin_classes.get(scheme.lower(), NotifyNtfy)
    settings = plugin_class.parse_url(address)
    if not settings:
        return {}
    plugin = plugin_class(**settings)
    if plugin_class is NotifyTelegram:
        return _extract_telegram_parts(plugin)
    if plugin_class is NotifyPushover:
        return _extract_pushover_parts(plugin)
    return _extract_ntfy_parts(plugin)


def _extract_telegram_parts(plugin: Any) -> dict[str, Any]:
    chats = [f"{chat}:{topic}" if topic else str(chat) for chat, topic in plugin.targets]
    return {"token": plugin.bot_token, "targets": chats}


def _extract_pushover_parts(plugin: Any) -> dict[str, Any]:
    # Older versions of Apprise keep the devices in `targets`, and know no groups.
    devices = plugin.devices if hasattr(plugin, "devices") else plugin.targets
    return {
        "token": plugin.token,
        "targets": [plugin.user_key, *getattr(plugin, "groups", ())],
        "devices": ",".join(device for device in devices if device != "ALL_DEVICES"),
    }


def _extract_ntfy_parts(plugin: Any) -> dict[str, Any]:
    parts = {"targets": plugin.topics, "token": plugin.token or ""}
    if plugin.mode == "private":
        parts["server"] = _format_http_server(plugin)
    if plugin.auth == "basic" and plugin.password:
        parts["user"] = plugin.user or ""
        parts["password"] = plugin.password
    return parts


def _format_http_server(plugin: Any) -> str:
    scheme = "https" if plugin.secure else "http"
    port = f":{plugin.port}" if plugin.port else ""
    return f"{scheme}://{plugin.host}{port}"


if __name__ == "__main__":
    reset_signals()
    sys.exit(main())
