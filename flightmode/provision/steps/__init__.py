"""The parts of a host's plan that have a subject of their own."""
