"""The cluster's directory on the operator's machine, and the progress of a command."""
