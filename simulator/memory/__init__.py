"""In-memory implementations of the ports, for the simulator and for tests.

The contract suites in tests/contract run against both these and the real implementations.
"""
