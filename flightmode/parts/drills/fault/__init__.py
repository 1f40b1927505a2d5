"""Makes a drill's fault on this machine, for a limited time, through a privileged runner."""
