"""The write-ahead log: positions, timelines, and what its copies hold."""
