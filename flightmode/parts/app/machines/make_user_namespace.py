"""Makes the containers' user namespace.  Arguments: USER FIRST_ID PROC_DIRECTORY MOUNT_POINT

Debian's Python runs this file as root, so it imports only the standard library.  A namespace belongs to the user that
creates it, so a child takes the application's IDs.  That child is outside the sandbox, and the application must not be
able to trace it.  So it is not dumpable, and executes no program, which would make it dumpable again.
"""

import ctypes
import os
import pwd
import socket
import subprocess
import sys
import traceback
from pathlib import Path

_OTHER_IDS = 65535
# Sources: linux/prctl.h, linux/securebits.h and linux/sched.h.
_PR_SET_DUMPABLE = 4
_PR_SET_SECUREBITS = 28
_SECBIT_NO_SETUID_FIXUP = 4
_CLONE_NEWUSER = 0x10000000


def _call_libc(function: str, *numbers: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*map(ctypes.c_ulong, numbers)) != 0:
        raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")


def _hold_namespace(user: pwd.struct_passwd, proc_dir: str, parent: socket.socket) -> None:
    """Create the namespace, tell the parent, and stay in it until the parent hangs up."""
    proc = os.open(proc_dir, os.O_RDONLY)
    # With root's capabilities, no rule against unprivileged user namespaces applies.
    _call_libc("prctl", _PR_SET_SECUREBITS, _SECBIT_NO_SETUID_FIXUP, 0, 0, 0)
    os.setgroups([])
    os.setresgid(user.pw_gid, user.pw_gid, user.pw_gid)
    os.setresuid(user.pw_uid, user.pw_uid, user.pw_uid)
    _call_libc("prctl", _PR_SET_DUMPABLE, 0, 0, 0, 0)
    _call_libc("unshare", _CLONE_NEWUSER)
    # Nothing in it can create another user namespace.
    os.write(os.open("sys/user/max_user_namespaces", os.O_WRONLY, dir_fd=proc), b"0")
    parent.sendall(b".")
    parent.recv(1)


def main() -> None:
    name, first_id, proc_dir, mount_point = sys.argv[1:]
    user = pwd.getpwnam(name)
    child, parent = socket.socketpair()
    pid = os.fork()
    if pid == 0:
        try:
            child.close()
            _hold_namespace(user, proc_dir, parent)
        except OSError:
            traceback.print_exc()
        finally:
            os._exit(0)
    parent.close()
    if not child.recv(1):
        sys.exit("this machine can't create a user namespace, which an image needs")
    for file, own_id in (("uid_map", user.pw_uid), ("gid_map", user.pw_gid)):
        Path(f"/proc/{pid}/{file}").write_text(f"0 {own_id} 1\n1 {first_id} {_OTHER_IDS}\n")
    subprocess.run(["mount", "--bind", f"/proc/{pid}/ns/user", mount_point], check=True)


if __name__ == "__main__":
    main()
