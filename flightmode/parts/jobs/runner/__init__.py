"""Runs scheduled jobs on a machine of the application.

The runner only watches the time.  For each due run it has a supervisor started, which claims the
run and stays with its command.  The runner holds no claim, so its restart disturbs no run.
"""
