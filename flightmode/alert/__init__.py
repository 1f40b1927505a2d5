"""Decides which alerts go to which people, and when.  Pure functions over values.

    status -> signals -> book -> messages

`from_status` says what is wrong now.  `book` remembers what has been raised, acknowledged and
cleared.  `due` says which messages to send next.  The steward sends them, and writes the book to
etcd, so that any other steward continues where this one stopped.
"""
