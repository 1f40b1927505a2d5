"""Pure rules: which machine has the address, what a drain waits for, and the findings."""
