"""Writes the pins and the lock.  Without this file, a library of deptry with the same name would hide the folder."""
