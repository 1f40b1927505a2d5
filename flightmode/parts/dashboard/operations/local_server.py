"""Runs the local port until the command is stopped, and opens the browser."""

import asyncio
import contextlib
import os
import socket
import sys
import tempfile
import threading
import time
import webbrowser
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import uvicorn

from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.errors import FlightmodeError, NotAllowed, PortTaken, WrongAnswer
from flightmode.operations.clients.api import ClusterClient, fetch_statuses
from flightmode.operations.clients.submit_and_await_request import operator_client, operator_tls_context
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.dashboard.operations.browser_session import LOOPBACK, BrowserSession
from flightmode.parts.dashboard.operations.forwarder import PAGE, build_forwarder_app, render_redirect_page
from flightmode.parts.dashboard.operations.node_failover_client import (
    DashboardConnections,
    DashboardNodePool,
    ForwardedRequest,
)

_LOOK_S: Final = 3.0


class _Server(uvicorn.Server):
    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to the command."""
        yield


async def serve_dashboard(
    cluster_dir: ClusterDir, tls: tuple[Path, str], port: int, ready: Callable[[BrowserSession], None]
) -> None:
    """Forward until cancelled.  Calls `ready` when the port listens and a node has the page.

    Port 0 is any free one.  Raises PortTaken, and what `check_page_is_served` and `operator_tls_context` raise.
    """
    connections = DashboardConnections(cluster_dir.contacts, operator_tls_context(cluster_dir, tls))
    witnesses = set(cluster_dir.contacts).difference(list_database_nodes(cluster_dir.config))
    nodes = DashboardNodePool(list(cluster_dir.contacts), connections.send, witnesses=witnesses)
    with contextlib.closing(connections), listen_on_loopback(port) as listener:
        await check_page_is_served(nodes)
        session = BrowserSession(listener.getsockname()[1], time.time)
        # No access log: it would show the secret path.
        settings = uvicorn.Config(
            build_forwarder_app(session, nodes),
            lifespan="off",
            ws="none",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            server_header=False,
            date_header=False,
            timeout_graceful_shutdown=1,
        )
        server = _Server(settings)
        serving = asyncio.create_task(server.serve([listener]))
        try:
            ready(session)
            async with operator_client(cluster_dir, tls) as cluster:
                while not serving.done():
                    await _check_for_stale_node(cluster, nodes)
                    await asyncio.wait([serving], timeout=_LOOK_S)
        finally:
            server.should_exit = True
            await serving


async def _check_for_stale_node(cluster: ClusterClient, nodes: DashboardNodePool) -> None:
    # If no node answers, the page says so itself.
    with contextlib.suppress(FlightmodeError):
        nodes.skip_stale_node(await fetch_statuses(cluster))


def listen_on_loopback(port: int) -> socket.socket:
    """Listen on the loopback address only.  Raises PortTaken."""
    try:
        return socket.create_server((LOOPBACK, port))
    except OSError as wrong:
        text = f"can't listen on {LOOPBACK}:{port}: {os.strerror(wrong.errno or 0)}"
        raise PortTaken(text, hint="flightmode dashboard --port 0") from None


async def check_page_is_served(nodes: DashboardNodePool) -> None:
    """Check that a node serves the page's data to this certificate.

    Raises NodeUnreachable, NotAllowed, WrongAnswer.
    """
    status = (await nodes.forward_get(ForwardedRequest("GET", f"{PAGE}/now"))).status
    if status == 403:
        raise NotAllowed("the nodes don't admit this certificate")
    if status not in (200, 503):
        raise WrongAnswer(f"the nodes answer {status} for the dashboard")


@contextlib.contextmanager
def private_link_file() -> Iterator[Callable[[str], str]]:
    """Yield a function that hides a link in a private file, and returns the file's URL.

    Every user of a machine can read a browser's arguments, so the token must not be among them.
    Ubuntu's browsers are Snaps, which have a /tmp of their own, but may read the home directory.
    A Flatpak may read neither, so there the printed link is needed.
    """
    home = os.path.expanduser("~")
    has_snaps = os.path.isdir(f"{home}/snap") and os.access(home, os.W_OK)
    with tempfile.TemporaryDirectory("", "flightmode-", home if has_snaps else None) as directory:
        path = Path(directory) / "dashboard.html"

        def hide(link: str) -> str:
            path.touch(0o600)
            path.write_text(render_redirect_page(link), encoding="utf-8")
            return path.as_uri()

        yield hide


def open_browser(url: str) -> bool:
    """Start the user's browser.  False if there is no screen for one."""
    screens = ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER")
    if sys.platform == "linux" and not any(os.environ.get(each) for each in screens):
        return False
    # Some browsers return only when they are closed.
    threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()
    return True
