"""Adds python-socketio to the sites of `overload.py`.  It echoes each message, and keeps its sessions in memory."""

import socketio

from bench.web.overload_shop import wsgi
from bench.web.overload_shop_fastapi import app


def build_wsgi() -> socketio.WSGIApp:
    server = socketio.Server(async_mode="threading")

    @server.event
    def echo(session: str, number: int) -> None:
        server.emit("echo", number, to=session)

    return socketio.WSGIApp(server, wsgi)


def build_asgi() -> socketio.ASGIApp:
    server = socketio.AsyncServer(async_mode="asgi")

    @server.event
    async def echo(session: str, number: int) -> None:
        await server.emit("echo", number, to=session)

    return socketio.ASGIApp(server, app)
