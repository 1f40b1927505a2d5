"""A cache and queue server with its own failover.

Sentinel elects the cache's primary, and a local relay (`rust/cache`) follows the majority of the Sentinels.  The relay
also keeps tasks through a failover, and leaves room for the workers.  The server itself evicts nothing, because it
would drop queues too.  A separate evictor drops what the application has declared as a cache (`eviction.py`), and
refuses `FLUSHDB` while that would erase a queue (`flush_guard.py`).

An empty server never becomes the primary while another may have data.  A log that was truncated to zero bytes looks
intact, so every restarted primary gives a running replica 30 seconds to take over, or three minutes after damage in
the middle of a log (`repair_data_files.py`).  The cache's certificates are valid for neither etcd nor the API.
"""
