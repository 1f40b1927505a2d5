"""`flightmode run`."""
