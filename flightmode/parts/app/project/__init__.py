"""Pure logic about the user's project: its files, its packages, and how it is built."""
