"""What the nodes' API serves for the web entry.

endpoint_definitions.py  the paths, with their bodies and who may call them
routes.py                takes the entries' reports and users' requests
report_cache.py          the reports and a copy of the records in etcd, from which the orders and the overview come
status.py, metrics.py    the entry's part of /status and /metrics
"""
