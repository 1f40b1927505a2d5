"""Names the scripts that Heroku would run in a build.

They don't run unasked.  Many migrate the database, and all machines build at the same time.
"""

from collections.abc import Iterator

from flightmode.parts.app.project.rules.committed_files import ProjectFiles


def describe_unused_hooks(project: ProjectFiles, *commands: str) -> Iterator[str]:
    """Yield a warning for each script that none of the commands names."""
    for hook in ("bin/pre_compile", "bin/post_compile"):
        if project.has_file(hook) and not any(hook in each for each in commands):
            yield (
                f"{hook} does not run here. Add `bash {hook}` to `app.build`, or to `app.migrate` if it only "
                f"changes the database. If you don't need it, end `app.build` with `# {hook}`."
            )
