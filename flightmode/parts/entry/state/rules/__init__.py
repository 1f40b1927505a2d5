"""Pure rules that judge the probes and read the overview."""
