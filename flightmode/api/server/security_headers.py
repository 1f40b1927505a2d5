"""The security headers of every response."""

from typing import Final

from starlette.types import ASGIApp, Message, Receive, Scope, Send

_POLICY: Final = (
    "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
_ALWAYS: Final = {
    b"content-security-policy": _POLICY.encode(),
    b"x-frame-options": b"DENY",
    b"x-content-type-options": b"nosniff",
    b"referrer-policy": b"no-referrer",
    b"cache-control": b"no-store",
    b"cross-origin-opener-policy": b"same-origin",
    b"cross-origin-resource-policy": b"same-origin",
}
"""No Strict-Transport-Security: a browser could then not pass its warning about our own CA."""

FOR_DASHBOARD: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'none'"
    ),
    # With no-referrer, some browsers send `Origin: null`, which counts as another site.
    "Referrer-Policy": "same-origin",
}
"""The page may load its own files and call its own node.  No inline script or style runs."""


def add_security_headers(app: ASGIApp) -> ASGIApp:
    """Wrap an application, so that each response gets the headers that it has not set itself."""

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        async def with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = {**_ALWAYS, **dict(message["headers"])}
                message = {**message, "headers": list(headers.items())}
            await send(message)

        await app(scope, receive, with_headers)

    return serve
