"""What `flightmode provision` installs to watch the workers and the web server.

`monitoring.py` renders all of it, including the script `worker_exit_lease.sh`.  The workers' own units, and the script
in which a paused worker waits, are in `machines/provision/`.
"""
