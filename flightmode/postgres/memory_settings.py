"""The default settings that follow the machine's memory.  Pure."""


def settings_for_memory(memory_mb: int | None) -> dict[str, str]:
    """Return settings that a reload applies, so a machine of another size needs no restart.

    Three autovacuum workers may each take `maintenance_work_mem`.
    """
    if memory_mb is None:
        return {}
    return {
        "effective_cache_size": f"{memory_mb // 2}MB",
        "maintenance_work_mem": f"{min(max(memory_mb // 32, 16), 1024)}MB",
    }
