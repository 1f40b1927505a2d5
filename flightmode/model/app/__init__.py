"""The application, with its workers, jobs and cache."""
