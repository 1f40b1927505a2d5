"""What the files of a commit say about its build.  Pure."""
