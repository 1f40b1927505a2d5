"""The decisions about workers, as pure functions.

lease.py            which machine may run a singleton
crashes.py          whether a worker keeps crashing, or is stopped
stalls.py           when an idle worker that takes no tasks is restarted.  `queues.py` says which queues are its own
backlogs.py         when a queue has fallen behind
memory_kills.py     when a task that exhausts the memory is set aside, and tried again
hung_web_server.py  when a web server that doesn't answer is restarted
findings.py         what `flightmode status` and the alerts say about the machines' reports
"""
