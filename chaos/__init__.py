"""Chaos tests on a real cluster: three nodes in network namespaces, with faults drawn from a seed.

The simulator shows that the rules hold in a world that we wrote ourselves.  These tests use the
real PostgreSQL, etcd and kernel network, and a separate disk for each node.  What clients were told
is recorded, and checked separately from the run.
"""
