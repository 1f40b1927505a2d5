"""Serves a directory over HTTP, for the mirrors of Python and Rust."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, format: str, *args: Any) -> None: ...


@contextmanager
def serve_directory(directory: Path, address: str = "127.0.0.1") -> Iterator[str]:
    """Listen on a free port of that address, and yield the URL.  Hosts of the lab reach `Hosts.entrance`."""
    with ThreadingHTTPServer((address, 0), partial(QuietHandler, directory=directory)) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://{address}:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()
