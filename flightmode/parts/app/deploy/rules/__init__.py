"""The rules for the application's workers: which one crashes, and who may run one.  Pure."""
