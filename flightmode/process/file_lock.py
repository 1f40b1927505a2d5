"""Locks an open file without waiting."""

import fcntl


def try_lock_file(descriptor: int) -> bool:
    """Take the file's exclusive lock.  Return False if somebody else holds it."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
