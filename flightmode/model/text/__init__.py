"""Words and numbers for people, and text that people have saved."""
