"""The rules of a major upgrade (S12).

Each change of phase is a compare-and-swap of the state. The leader stops, runs pg_upgrade once the
standby has replayed everything, and sends it the new catalogs. Then it swaps: it records the new
version. No client reaches the new version earlier, so until then the standby can take over with its
old directory, and lose no commit. Its claim and the swap change the same key, so at most one succeeds.
A directory whose files pg_upgrade may have linked never starts again.

If the standby is lost after pg_upgrade has begun, there is no way back, so the leader finishes alone.

These rules come before the ordinary ones, and yield to them by returning None. Without a record of an
upgrade in the state, and without a request for one, they always yield.

`begin.py` accepts the request and waits for the checks. `leader.py` and `follower.py` take the
steps while clients are held. `background_steps.py` adds the steps that nothing waits for.
"""
