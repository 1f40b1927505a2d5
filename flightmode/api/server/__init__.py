"""The HTTPS server: its socket, its limits and its authentication."""
