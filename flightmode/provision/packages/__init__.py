"""The distribution's packages, and the library that is compiled for its PostgreSQL."""
