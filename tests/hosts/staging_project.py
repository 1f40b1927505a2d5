"""The application of the staging site's story.  It tells what it can reach, and from where.

`python staging_project.py` serves, and with an argument it saves that report in a file.
"""

import json
import os
import socket
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


def can_reach(place: str) -> bool:
    """Try a socket, a file or a port of the story's own hosts."""
    host, _, port = place.rpartition(":")
    try:
        if host:
            socket.create_connection((host, int(port)), timeout=5).close()
        elif ".s.PGSQL" in place:
            with socket.socket(socket.AF_UNIX) as link:
                link.connect(place)
        else:
            return os.access(place, os.R_OK)
    except OSError:
        return False
    return True


def list_reached() -> list[str]:
    return [each for each in Path("places").read_text().split() if can_reach(each)]


class Page(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        said: dict[str, object] = {"version": Path("version").read_text()}
        if self.path == "/report":
            query = ["psql", os.environ["DATABASE_URL"], "-Atc", "TABLE versions ORDER BY 1"]
            rows = subprocess.run(query, capture_output=True, text=True, check=False).stdout
            saved = {"build": Path("built"), "migration": Path.home() / "migrated"}
            said |= {"rows": rows.split(), "environment": dict(os.environ), "web": list_reached()}
            said |= {key: each.read_text().split() for key, each in saved.items() if each.exists()}
        self.answer(json.dumps(said).encode())

    def do_POST(self) -> None:
        self.answer(self.rfile.read(int(self.headers.get("Content-Length", 0))))

    def answer(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    if sys.argv[1:]:
        Path(sys.argv[1]).write_text("\n".join(list_reached()))
    else:
        ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Page).serve_forever()
