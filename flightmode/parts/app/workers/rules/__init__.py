"""Which worker crashes, which has stalled, and who may run one.  Pure."""
