"""The client of the fence, the process that is PostgreSQL's parent (rust/fence)."""
