"""Causes single defects on a real cluster, and checks that `status` reports each one.

Each defect is caused, searched for in the output of `flightmode status`, and healed.  The cluster
must be green again before the next one.
"""
