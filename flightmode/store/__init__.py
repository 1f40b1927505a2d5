"""Access to the store: one small, linearizable place that every node agrees on."""
