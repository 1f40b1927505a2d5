"""Which alerts go to which people, and when: pure functions over values.

    status -> signals -> book -> messages

`signals` says what is wrong now.  `book` remembers what has been raised, acknowledged and cleared.
`due` says which messages to send next.  The steward sends them, and writes the book to etcd, so
that any other steward continues where this one stopped.
"""
