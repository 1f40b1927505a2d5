"""Takes one transaction back, given restored copies from right before and right after it."""
