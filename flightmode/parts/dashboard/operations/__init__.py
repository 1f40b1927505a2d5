"""`flightmode dashboard`: a port on this machine that forwards the page to a living node."""
