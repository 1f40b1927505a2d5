"""Scheduled jobs that run on exactly one machine.

A runner claims each due job with a row in PostgreSQL.  `rules/scheduling.py` decides, `runner/` acts, and the leader's
steward monitors the outcomes.

A job runs once because each machine tries to insert a row for the due time, and a unique key lets one win.  The winner
updates its row, and starts only when that commit is confirmed, so the standby has the claim too.  It renews the claim
every 10 s, and stops the command after 5 minutes without a renewal.  The others wait 6 minutes before they declare
the run interrupted.
"""
