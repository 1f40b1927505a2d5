"""The decision logic: pure functions from one frozen View to a Decision.

This package reads no clock, socket, file, environment or global. The time is a field of the view.
The node's memory is a value that comes in with the view and goes out with the decision. The same
code runs in production, in the simulator and in `flightmode check-journal`. A decision depends on the
current state, not on past events, so any action may be lost or repeated.

Start at `next_decision.py`. This file imports nothing, because the other services need only a few rules.
contributing/invariants.md defines the numbered rules (S1-S15, I1-I10).
"""
