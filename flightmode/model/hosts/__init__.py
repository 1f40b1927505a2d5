"""The machines: how people reach them, and what `provision` finds and does there."""
