"""The steward's duty that carries out the orders for releases."""
