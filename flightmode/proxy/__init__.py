"""The proxy beside an application: a pool that knows the primary, and holds clients in a failover.

The data path is Rust (`rust/proxy`, as `flightmode._native`) and runs in its own threads.  This
package gives it the settings from flightmode.toml, and the primary from the store.
"""
