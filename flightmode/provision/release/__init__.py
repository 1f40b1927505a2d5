"""Builds Flightmode's wheels, and installs them on a host."""
