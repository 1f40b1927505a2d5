"""Asks how the application treats requests: debugging, host names, forms and WebSockets."""

from __future__ import annotations

import sys
from fnmatch import fnmatch
from importlib import import_module
from importlib.util import find_spec

from .loaded_process import LoadedProcess
from .read_settings import read_middleware_options

_WSGI_SERVERS = ("gunicorn", "uwsgi", "waitress", "waitress-serve")
_BLIND_TO_HTTPS = ("daphne", "hypercorn", "granian", "manage.py")
"""These ignore X-Forwarded-Proto by default."""


def ask_debug_and_hosts(process: LoadedProcess) -> None:
    """Note whether debugging is on, and which of the site's domains are refused."""
    facts = process.facts
    settings = process.settings
    domains = {domain: domain.replace("*", "any") for domain in process.request.domains}
    apps = process.find_instances("starlette.applications", "Starlette") + process.find_instances(
        "litestar", "Litestar"
    )
    facts.is_debug = bool(settings.get("DEBUG")) if facts.framework else any(app.debug for app in apps)
    facts.is_debug_text = isinstance(settings.get("DEBUG"), str)
    if facts.framework == "django":
        allows = import_module("django.http.request").validate_host
        facts.refused_domains = [
            domain for domain, host in domains.items() if not allows(host, settings["ALLOWED_HOSTS"])
        ]
        knows_https = facts.server not in _BLIND_TO_HTTPS or "--proxy-headers" in sys.argv
        if not knows_https and not settings["SECURE_PROXY_SSL_HEADER"] and "Csrf" in str(settings["MIDDLEWARE"]):
            origins = settings["CSRF_TRUSTED_ORIGINS"]
            trusted = (any(fnmatch(f"https://{host}", origin) for origin in origins) for host in domains.values())
            facts.refuses_https_forms = not all(trusted)
    elif facts.framework == "flask":
        if hosts := settings.get("TRUSTED_HOSTS"):
            allows = import_module("werkzeug.sansio.utils").host_is_trusted
            facts.refused_domains = [domain for domain, host in domains.items() if not allows(host, hosts)]
    elif apps:
        hosts = read_middleware_options(process, "TrustedHostMiddleware").get("allowed_hosts") or ["*"]
        facts.refused_domains = [
            domain for domain, host in domains.items() if not any(fnmatch(host, pattern) for pattern in hosts)
        ]
    else:
        facts.unasked.append("debugging and the allowed hosts: no application of Django, Flask or Starlette was found")


def ask_websockets(process: LoadedProcess) -> None:
    """Note what the server lacks for the application's WebSocket routes."""
    facts = process.facts
    routers = process.find_instances("channels.routing", "ProtocolTypeRouter")
    if (target := process.settings.get("ASGI_APPLICATION")) and find_spec("channels") and not facts.load_error:
        module, _, name = target.rpartition(".")
        facts.asgi_target = f"{module}:{name}"
        routers.append(getattr(import_module(module), name))
    has_routes = any("websocket" in getattr(router, "application_mapping", ()) for router in routers)
    if has_routes and facts.server in _WSGI_SERVERS:
        facts.websocket_lack = "server"
    has_routes |= bool(process.find_instances("starlette.routing", "WebSocketRoute"))
    if has_routes and facts.server == "uvicorn" and not (find_spec("websockets") or find_spec("wsproto")):
        facts.websocket_lack = "library"
