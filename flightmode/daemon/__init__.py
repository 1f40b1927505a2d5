"""Assembles the long-running programs.  Only this package chooses the real implementations.

systemd starts the agent, the steward and the proxy by their verbs (`cli/commands/daemons.py`, `cli/commands/proxy.py`).
The verb reads flightmode.toml, and passes the `Config` to a function in this package.  Each other Python process is a
module, started with `python -m`.  The agent starts its API in that way, and sends it the `Config` and its state over a
socket pair.

A restarted agent must renew its primary's lease within seconds.  So `cli/verbs.py` imports only the verb that runs,
and the API loads after the agent's first iteration, unless a stand-in does the work meanwhile.  A process imports at
its start whatever a failover needs.

The smaller processes, and what happens when one dies:

    the entry's controller   HAProxy continues with its last configuration.
    the job runner           The runner on another machine claims the next jobs.
    the cache's evictor      A shell loop restarts it.  Meanwhile a full cache refuses writes.
    the release conductor    A steward starts another one, which continues the deploy.
    the release runner       The deploy continues without that machine, or is given up.
    a migration's guard      PostgreSQL rolls the open transaction back, and the deploy fails.
    a drill's fault runner   systemd undoes the fault at once.  The kernel ends a partition on time in any case.
    flightmode-cache-relay   systemd restarts it.  Meanwhile this machine's clients can't reach the cache.
    flightmode-scheduler     systemd restarts it.  Meanwhile HAProxy sends requests straight to the application.
    flightmode-wal           systemd restarts it.  Commits that wait for the witness continue after a second.
"""
