"""Lets a proxy of one user take over from a proxy of another.  It runs as root, on the host.

A proxy gives its clients only to its own user or root (`proxy/process_takeover_protocol.py`).  So this stands
between the two, and passes each message on.  It needs only the standard library.
"""

import os
import select
import socket
import struct
import sys

_NOTIFY = "/run/systemd/notify"
_COMES_WITHIN_S = 60
_YOURS = b"Y"


def relay_takeover(old_path: str, new_path: str, notify: str = _NOTIFY) -> None:
    """Wait at `new_path` for the successor, and relay until one side hangs up."""
    with _accept_heir(new_path) as heir, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as old:
        # The old proxy's user could put a link to another socket there.
        handle = os.open(old_path, os.O_PATH | os.O_NOFOLLOW)
        try:
            old.connect(f"/proc/self/fd/{handle}")
        finally:
            os.close(handle)
        while True:
            for source in select.select([old, heir], [], [])[0]:
                message, sockets, _, _ = socket.recv_fds(source, 1 << 17, 253)
                if not message:
                    return
                if source is old and message == _YOURS:
                    _name_main_process(heir, notify)
                socket.send_fds(heir if source is old else old, [message], sockets)
                for each in sockets:
                    os.close(each)


def _accept_heir(path: str) -> socket.socket:
    """Only the owner of the directory may connect.  The socket appears when it is ready."""
    owner, draft = os.stat(os.path.dirname(path)), f"{path}.new"
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        if os.path.lexists(draft):
            os.unlink(draft)
        os.fchmod(listener.fileno(), 0o600)  # The file gets this mode.
        listener.bind(draft)
        os.chown(draft, owner.st_uid, owner.st_gid, follow_symlinks=False)
        listener.listen()
        os.rename(draft, path)
        listener.settimeout(_COMES_WITHIN_S)
        return listener.accept()[0]


def _name_main_process(heir: socket.socket, notify: str) -> None:
    """The old proxy has named this process, which systemd ignores.  Speak as the successor."""
    peer = heir.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    words = f"MAINPID={struct.unpack('3i', peer)[0]}".encode()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as link:
        link.sendmsg([words], [(socket.SOL_SOCKET, socket.SCM_CREDENTIALS, peer)], 0, notify)


if __name__ == "__main__":
    relay_takeover(*sys.argv[1:])
