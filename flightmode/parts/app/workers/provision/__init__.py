"""What `provision` installs to watch the workers."""
