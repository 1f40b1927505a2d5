"""Simulates a whole cluster in one process, in virtual time, from one seed.

The agent loop, `decide`, the executor and the store's codec run as they are shipped.  Everything
that they touch is simulated, and is as hostile as the real thing can be.
The product never imports this.
"""
