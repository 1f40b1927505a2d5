"""The controller of a web entry: it configures HAProxy, and reports to the nodes."""
