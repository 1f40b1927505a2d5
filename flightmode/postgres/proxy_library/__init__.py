"""The C library that runs in the proxy's server sessions, and the code that builds and installs it."""
