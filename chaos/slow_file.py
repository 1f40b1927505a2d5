"""Serves one file through FUSE, and delays each flush of it.  Under a loop device, that makes a slow disk.

Many kernels lack dm-delay, and a cgroup limits only the rate of writes.  Run as `python -m chaos.slow_file IMAGE
MOUNT_POINT DELAY_FILE`; it ends with the unmount.  Source: include/uapi/linux/fuse.h, protocol 7.26.
"""

import errno
import os
import struct
import subprocess
import sys
import time
from pathlib import Path

_GETATTR, _OPEN, _READ, _WRITE, _RELEASE, _FSYNC, _INIT = 3, 14, 15, 16, 18, 20, 26
_FORGET, _INTERRUPT, _BATCH_FORGET = 2, 36, 42
_HEADER_BYTES = 40
_WRITE_HEADER_BYTES = 40
_MAX_WRITE_BYTES = 1 << 17
_BIG_WRITES = 1 << 5
_REGULAR_FILE = 0o100600


def serve(image: Path, mount_point: Path, delay_file: Path) -> None:
    """Mount the image on the file `mount_point`.  `delay_file` has the seconds that each flush takes."""
    device = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={device},rootmode={_REGULAR_FILE:o},user_id=0,group_id=0"
    argv = ["mount", "--internal-only", "--no-canonicalize", "-t", "fuse", "-o", options, "slow", str(mount_point)]
    subprocess.run(argv, pass_fds=[device], check=True)
    with image.open("r+b") as file:
        while request := _read_request(device):
            _, operation, request_id = struct.unpack_from("IIQ", request)
            if operation == _FSYNC:
                time.sleep(float(delay_file.read_text()))
            if operation not in (_FORGET, _INTERRUPT, _BATCH_FORGET):
                answer = _answer(file.fileno(), operation, request[_HEADER_BYTES:])
                status = -errno.ENOSYS if answer is None else 0
                body = answer or b""
                os.write(device, struct.pack("IiQ", 16 + len(body), status, request_id) + body)


def _read_request(device: int) -> bytes:
    """Return the next request, or nothing after the unmount."""
    try:
        return os.read(device, 2 * _MAX_WRITE_BYTES)
    except OSError as failure:
        if failure.errno != errno.ENODEV:
            raise
        return b""


def _answer(image: int, operation: int, arguments: bytes) -> bytes | None:
    """Carry out a request.  None: the operation is not supported."""
    if operation == _INIT:
        return struct.pack("IIIIHHII36x", 7, 26, 0, _BIG_WRITES, 0, 0, _MAX_WRITE_BYTES, 1)
    if operation == _GETATTR:
        return struct.pack("Q8xQQ44xII20x", 3600, 1, os.fstat(image).st_size, _REGULAR_FILE, 1)
    if operation == _OPEN:
        return bytes(16)
    if operation in (_READ, _WRITE):
        offset, size = struct.unpack_from("8xQI", arguments)
        if operation == _READ:
            return os.pread(image, size, offset)
        return struct.pack("I4x", os.pwrite(image, arguments[_WRITE_HEADER_BYTES:], offset))
    return b"" if operation in (_FSYNC, _RELEASE) else None


if __name__ == "__main__":
    serve(*map(Path, sys.argv[1:]))
