"""The domain types: frozen values that use only the standard library, with no clock and no I/O.

Everything that is decided, stored, journalled or shown is made of these.
"""
