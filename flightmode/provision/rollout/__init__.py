"""The order in which hosts and servers are changed."""
