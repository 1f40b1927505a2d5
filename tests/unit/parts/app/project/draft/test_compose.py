"""Tests that each valid way to write a Compose file gives its workers and its image."""

import pytest

from flightmode.parts.app.project.draft.declared_images import list_declared_images
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from tests.unit.parts.app.project.draft.shapes import FLASK, describe

COMMAND = "celery -A hats worker -Q mail"
WORKER = f"services:\n  mail:\n    command: {COMMAND}\n"


@pytest.mark.parametrize(
    "files",
    [
        {"compose.yaml": "\ufeff" + WORKER.replace("\n", "\r\n")},
        {"compose.yaml": f"{WORKER}    ports: !reset []\n    build: !reset\n    environment: !override\n      A: b"},
        {"compose.yaml": WORKER.replace("command:", "command: !override")},
        {"compose.yaml": f"x-a: &a {{command: a}}\nx-b: &a {{command: {COMMAND}}}\nservices:\n  mail:\n    <<: [*a]"},
        {"compose.yaml": f"{WORKER}    environment: {{DAY: 2027-13-45, SIGN: =}}"},
        {"compose.yaml": f"---\n{WORKER}---\nservices:\n  mail:\n    init: true\n---\n"},
        {"compose.yaml": "include: [more/a.yml]", "more/a.yml": "include:\n- path: [b.yml]", "more/b.yml": WORKER},
        {
            "compose.yaml": "services:\n  mail:\n    extends: {file: b.yml, service: a}",
            "b.yml": WORKER.replace(" mail:", " a:"),
        },
        {"compose.yaml": f"{WORKER}    image:\thats\t# ours\n    init: true\t\n"},
        {"compose.yaml": f"{WORKER}    healthcheck: {{test: [CMD, curl, http://localhost:80/?deep=1]}}"},
        {"compose.yaml": f"{WORKER}    environment: !secret {{A: !vault b}}"},
        {"compose.yaml": "include: ['workers.${SIZE:-small}.yml']", "workers.small.yml": WORKER},
        {
            "compose.yaml": f"include: [a.yml]\n{WORKER}    extends: base",
            "a.yml": "services:\n  base: {image: hats}",
        },
        {"compose.yaml": WORKER.replace("-Q mail", "-Q all"), "compose.prod.yaml": WORKER},
        {
            "compose.yaml": f"{WORKER}  tick:\n    command: celery beat",
            "compose.prod.yaml": "services:\n  tick: !reset null",
        },
    ],
)
def test_the_worker_is_found(files: dict[str, str]) -> None:
    draft = describe(FLASK | files)
    assert (draft.workers, draft.unreadable) == ({"mail": COMMAND}, [])


@pytest.mark.parametrize(
    "ending",
    [
        "include: [oci://registry.example/hats:1]",
        "include: ['https://hunter2@git.example/hats.git']",
        "include: [../shared.yml]",
        "include: ['${EXTRA}']",
        "    extends: {file: ../shared.yml, service: base}",
        "    extends: base\ninclude: [../shared.yml]",
    ],
)
def test_a_file_that_no_commit_can_have_is_left_out_with_a_warning(ending: str) -> None:
    draft = describe(FLASK | {"compose.yaml": WORKER + ending})
    assert (draft.workers, draft.unreadable) == ({"mail": COMMAND}, [])
    (gap,) = draft.gaps
    assert (gap.startswith("compose.yaml includes or extends"), "hunter2" in gap) == (True, False)


@pytest.mark.parametrize(
    ("service", "built"),
    [
        ("{build: {dockerfile: Prod}}", [("Prod", "dev")]),
        ("{build: !override {dockerfile: Prod}}", [("Prod", "")]),
        ("!override {build: .}", [("Dockerfile", "")]),
        ("{build: !reset null}", []),
        ("!reset null", []),
        ("{extends: {file: docker/base.yml, service: app}}", [("docker/Dockerfile", "live")]),
    ],
)
def test_the_file_for_production_changes_the_usual_build(service: str, built: list[tuple[str, str]]) -> None:
    files = {
        "compose.yaml": b"services:\n  web:\n    build: {target: dev}",
        "compose.prod.yaml": f"services:\n  web: {service}".encode(),
        "docker/base.yml": b"services:\n  app:\n    build: {target: live}",
    }
    assert [(image.dockerfile, image.target) for image in list_declared_images(ProjectFiles(files))] == built


def test_an_included_service_is_built_from_its_own_folder() -> None:
    files = {"compose.prod.yaml": b"include: [api/a.yml]", "api/a.yml": b"services:\n  web: {build: .}"}
    assert [image.dockerfile for image in list_declared_images(ProjectFiles(files))] == ["api/Dockerfile"]


@pytest.mark.parametrize(
    "text", ["include: [compose.yaml]", "services:\n  a: {extends: a}", "services:\n  a: {extends: b}"]
)
def test_a_reference_that_leads_nowhere_is_named(text: str) -> None:
    (problem,) = describe(FLASK | {"compose.yaml": text}).unreadable
    assert problem.startswith("compose.yaml can't be read")
