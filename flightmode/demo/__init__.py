"""`flightmode demo`: a real cluster on one machine, with real failures.

A lab provides hosts that can be cut off and switched off.  A workload runs clients that record each
commit's outcome.  A ledger checks that no acknowledged commit was lost.  These three parts don't
depend on each other.
"""
