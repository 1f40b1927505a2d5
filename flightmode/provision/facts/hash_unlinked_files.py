"""A program for hosts: prints a digest for each path in its arguments.  It uses only the standard library."""

import hashlib
import os
import sys


def hash_file(path: str) -> str:
    """Return the SHA-256, or `-` unless this is a readable file to which no link leads."""
    try:
        # Source: open(2), O_PATH.  Such a descriptor opens nothing, and the kernel tells where its file really is.
        descriptor = os.open(path, os.O_PATH)
        try:
            held = f"/proc/self/fd/{descriptor}"
            if not os.path.isfile(held) or os.readlink(held) != path:
                return "-"
            with open(held, "rb") as file:
                return hashlib.file_digest(file, "sha256").hexdigest()
        finally:
            os.close(descriptor)
    except OSError:
        return "-"


if __name__ == "__main__":
    for each in sys.argv[1:]:
        print(hash_file(each))
