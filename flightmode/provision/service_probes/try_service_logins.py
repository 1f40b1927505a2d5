"""A program for hosts: tries each `LoginProbe` on its input.  It uses only the standard library."""

import json
import os
import socket
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any


def _offer_in_pipe(text: str) -> str:
    """Return a path from which the text can be read once.  So a private key never reaches a disk."""
    read_end, write_end = os.pipe()
    with open(write_end, "w") as pipe:
        print(text, file=pipe)
    return f"/proc/self/fd/{read_end}"


def try_login(probe: dict[str, Any]) -> str:
    """Return the first line of the answer, or why there is none."""
    try:
        link = socket.create_connection((probe["host"], probe["port"]), 10)
    except OSError as wrong:
        return f"no connection: {wrong}"
    try:
        if probe["trusted"]:
            context = ssl.create_default_context(cadata=probe["trusted"])
            context.check_hostname = False
            if probe["identity"]:
                context.load_cert_chain(_offer_in_pipe(probe["identity"]), _offer_in_pipe(probe["identity"]))
            link = context.wrap_socket(link)
        link.sendall(probe["request"].encode())
        link.settimeout(probe["within_s"])
        return link.makefile("rb").readline(200).decode(errors="replace").strip() or "closed"
    except ssl.SSLCertVerificationError as wrong:
        return f"an unknown certificate: {wrong.verify_message}"
    except TimeoutError:
        return "silent"
    except OSError:
        return "closed"
    finally:
        link.close()


if __name__ == "__main__":
    with ThreadPoolExecutor(4) as threads:
        print(json.dumps(list(threads.map(try_login, json.load(sys.stdin)))))
