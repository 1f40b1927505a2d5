"""The implementations of `dns/port.py`."""
