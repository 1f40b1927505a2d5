"""Carries a deploy's steps from the conductor on a database node to the runner on an application's machine.

    conductor --call--> its node's API <--poll, reply-- runner (root)
                               ^                           ^ systemd starts it when the proxy creates a file
                               +------poll------ proxy ----+

All three are clients of the API, so no machine opens a port or a socket.  The API holds a call only while the
conductor waits for its reply.  It stores nothing, and may restart at any time.  The proxy learns only that a call is
waiting, or that an upload or a new order will bring one.  The runner exits when it is idle.

Any call or reply can be lost, and the conductor then repeats the call.  That is harmless: the runner gives each step
an id before it gets the step, and runs each id once.  A restarted runner knows no earlier id, so the conductor learns
that the step's outcome is unknown.

Steps are opaque here: `deploy/orders/runner_steps.py` encodes, validates and runs them.  Read `messages.py` and
`paths.py`, then `relay.py` (the conductor's end), `routes.py` (the API) and `serve.py` (the runner).  `wake.py` runs
in the proxy.  `verified_client.py` says whom both ends trust.
"""
