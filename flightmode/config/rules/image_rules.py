"""The rules for [app.image], and for the keys of [app] that an image makes useless."""

from collections.abc import Iterator
from typing import Final

from flightmode.config.app import Application, Image
from flightmode.config.problem import ConfigProblem
from flightmode.model.app.image_release import IMAGE_COMMAND

_KEYS_FOR_SOURCE: Final = {
    "packages": "install them in the Dockerfile",
    "python_packages": "install them in the Dockerfile",
    "python_mirror": "the image brings its own Python",
    "frontend": "build it in the Dockerfile",
}
_OWN_OPTIONS: Final = {
    "--platform": "set app.image.platform",
    **dict.fromkeys(("-f", "--file"), "set app.image.dockerfile"),
    **dict.fromkeys(("-o", "--output", "--push", "--iidfile"), "Flightmode takes the image from the build"),
}


def find_image_problems(app: Application) -> Iterator[ConfigProblem]:
    """Yield the mistakes that have to do with an image."""
    if app.image is None:
        return
    if app.command != IMAGE_COMMAND and app.command.strip().startswith(IMAGE_COMMAND):
        text = f"{IMAGE_COMMAND} must be the whole command: to add an option, write the command out"
        yield ConfigProblem("app.command", text)
    for key, remedy in _KEYS_FOR_SOURCE.items():
        if getattr(app, key):
            yield ConfigProblem(f"app.{key}", f"has no effect on an image: remove it; {remedy}")
    if app.image.entrypoint and not app.image.entrypoint[0].strip():
        yield ConfigProblem("app.image.entrypoint", "begins with a blank word: write [] to remove the ENTRYPOINT")
    for index, path in enumerate(app.image.disposable_volumes):
        if not path.startswith("/"):
            text = f'found "{path}", must be an absolute path in the container, like "/var/cache/app"'
            yield ConfigProblem(f"app.image.disposable_volumes.{index}", text)
    yield from _check_build(app.image)


def _check_build(image: Image) -> Iterator[ConfigProblem]:
    path = image.dockerfile
    if path is None and image.options:
        yield ConfigProblem("app.image.options", "has no effect without app.image.dockerfile: add that, or remove this")
    if path is not None and (path.startswith(("/", "~")) or not path.strip("./ ")):
        text = f'found "{path}", must be a path from the project\'s directory, like "Dockerfile"'
        yield ConfigProblem("app.image.dockerfile", text)
    for index, word in enumerate(image.options):
        key = f"app.image.options.{index}"
        option = word.partition("=")[0]
        if option.startswith("-") and " " in option.strip():
            name, _, value = word.partition(" ")
            yield ConfigProblem(key, f'must be one word: write "{name}", "{value.strip()}"')
        elif option in _OWN_OPTIONS:
            yield ConfigProblem(key, f"remove {option}: {_OWN_OPTIONS[option]}")
