"""Copies a database from another server into this cluster, for `flightmode import`."""
