"""The implementation of `certificates/port.py`, with certbot's ACME library in a child process."""
