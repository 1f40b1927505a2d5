"""One file for each verb, or for a small group of related verbs."""
