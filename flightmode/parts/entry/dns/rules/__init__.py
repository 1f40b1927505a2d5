"""Pure rules: the next change to DNS, the ledger, the failover trial and the findings."""
