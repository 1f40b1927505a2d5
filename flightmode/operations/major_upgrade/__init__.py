"""`flightmode upgrade --postgres`: the operator's part of a major upgrade of PostgreSQL."""
