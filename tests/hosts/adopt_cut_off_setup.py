"""The setup that `test_adopt_cut_off.py` shares with other tests."""

OURS_CAN_T_START = "install -d /run/flightmode && touch /run/flightmode/postgres"
"""Puts a file where Flightmode's PostgreSQL needs the directory for its socket."""
