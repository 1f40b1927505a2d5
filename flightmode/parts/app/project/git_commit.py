"""Packs one git commit of the user's project."""

import hashlib
import io
import posixpath
import subprocess
import tarfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from flightmode.backups.pgbackrest.settings import KEY, PASSPHRASE, SSH_KEY
from flightmode.config.rules.database_owner_rules import OWNER_SECRET
from flightmode.errors import ProjectUnfit, RequestWrong
from flightmode.model.app import cache
from flightmode.model.app.app_paths import HOME
from flightmode.model.cluster.signing_keys import ORDER_KEY
from flightmode.model.text.plural import format_count
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.parts.app.project.rules.lock_files import LOCK_FILES
from flightmode.parts.app.project.rules.uv_workspace import is_member
from flightmode.pki.passwords import API_TOKEN, BOTH, SECRETS

_LFS_POINTER: Final = b"version https://git-lfs.github.com/spec/"
_SUBMODULE: Final = "160000 "
_LINK: Final = "120000 "
_DECIDE_THE_BUILD: Final = (*LOCK_FILES, ".python-version", "runtime.txt")
_ON_THE_MACHINES: Final = (f"{HOME}/", "/usr/")
"""A link may lead here."""
_OF_A_CLUSTER: Final = (
    *(
        f"secrets/{name}"
        for name in (
            *SECRETS,
            API_TOKEN,
            ORDER_KEY,
            f"app{BOTH}",
            f"{OWNER_SECRET}*",
            cache.SECRET,
            PASSPHRASE,
            KEY,
            SSH_KEY,
        )
    ),
    "ca.key",
    "operator/client.key",
    "tls/client.key",
    "tls/node.key",
)
"""Beside a flightmode.toml, paths with these ends show that the cluster's secrets are committed."""


@dataclass(frozen=True, slots=True)
class BuildContext:
    """A clean copy of a commit, for the build of an image."""

    directory: Path
    dockerfile: Path
    commit: str
    subject: str
    caution: str


@dataclass(frozen=True, slots=True)
class GitExport:
    """What git has of a project."""

    commit: str
    prefix: str
    """The project's directory in the repository: empty, or with a final slash."""
    what: str
    """The project and its commit, for messages."""
    tar: bytes
    holes: tuple[str, ...]
    """Says what the commit has and the tar lacks."""
    project: ProjectFiles


def read_project(directory: Path, revision: str = "HEAD") -> ProjectFiles:
    """Read the files that a deploy of that commit would send.  Raises ProjectUnfit."""
    return export_commit(directory, revision).project


def refuse_other_checkout(project: Path, directory: Path) -> None:
    """Raise RequestWrong if `directory` is in a clone or worktree of the project at another commit.

    The user who types `deploy` there may mean either.
    """
    places = (project, directory)
    try:
        heads = {_read_git_text(each, "", "rev-parse", "HEAD") for each in places}
        firsts = {_read_git_text(each, "", "rev-list", "--max-parents=0", "HEAD") for each in places}
    except ProjectUnfit:
        return  # One is in no repository.  If that is the project, packing it says so.
    if len(heads) == 2 and len(firsts) == 1:
        raise RequestWrong(
            f"`app.project` is {project}, but you are in another checkout of it, at another "
            "commit.\nName the directory that you mean.",
            hint="flightmode deploy .",
        )


def export_commit(project: Path, revision: str) -> GitExport:
    if not project.is_dir():
        raise ProjectUnfit(
            f"{project} is not a directory. Name your project's directory.\n"
            "To run a command of your own, give it a machine: -- ./release.sh {host}"
        )
    prefix = _read_git_text(project, f"{project.absolute()} is in no git repository", "rev-parse", "--show-prefix")
    name = ("rev-parse", "--verify", "--end-of-options", f"{revision}^{{commit}}")
    commit = _read_git_text(project, f"the repository has no commit {revision!r}", *name)
    what = f"{project.absolute()} in commit {commit[:12]}"
    member = _find_workspace_member(project, commit, prefix)
    root = find_repository_root(project, member)
    listed = _read_git_text(root, f"{what} can't be read", "ls-tree", "-r", "-z", commit).split("\0")
    if not any(listed):
        raise ProjectUnfit(f"{what} has no files.\nCommit your project, or name its directory.")
    tar = run_git(root, f"{what} can't be packed", "archive", "--format=tar", commit)
    files = ProjectFiles(_read_tar_files(tar), member)
    return GitExport(commit, prefix, what, tar, tuple(_list_omitted_files(listed, files)), files)


def _list_omitted_files(listed: list[str], project: ProjectFiles) -> Iterator[str]:
    """`listed` are the lines of `git ls-tree`."""
    deciding = {each for name in _DECIDE_THE_BUILD for each in (name, project.path_from_root(name))}
    for line in listed:
        path = line.partition("\t")[2]
        if line.startswith(_SUBMODULE):
            yield f"{path} is a submodule"
        elif path in deciding and path not in project.files and not line.startswith(_LINK):
            yield f"{path} decides the build, but .gitattributes marks it export-ignore"


def _find_workspace_member(project: Path, commit: str, prefix: str) -> str:
    """Return the project's directory in its uv workspace, or `.` if it is no member of one."""
    above = [str(each / "pyproject.toml") for each in Path(prefix, "x").parents]
    words = ("ls-tree", "--full-tree", "--name-only", "-z", commit, "--", *above)
    found = _read_git_text(project, "git can't list the commit", *words).split("\0")
    if above[0] not in found:
        return "."
    for path in (each for each in above[1:] if each in found):
        content = run_git(project, f"{path} can't be read", "cat-file", "blob", f"{commit}:{path}")
        member = str(Path(prefix).relative_to(Path(path).parent))
        if is_member(ProjectFiles({"pyproject.toml": content}), member):
            return member
    return "."


def _read_tar_files(tar: bytes) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(tar)) as archive:
        links = {each.name: _follow_link(each) for each in archive if each.issym()}
        opened = ((each.name, archive.extractfile(each)) for each in archive if each.isfile())
        files = {name: file.read() for name, file in opened if file}
    return files | {name: files[to] for name, to in links.items() if to in files}


def _follow_link(link: tarfile.TarInfo) -> str:
    return posixpath.normpath(posixpath.join(posixpath.dirname(link.name), link.linkname))


def refuse_holes(export: GitExport, more: Iterable[str] = ()) -> None:
    if holes := [*export.holes, *_find_lfs_pointers(export.tar), *more]:
        raise ProjectUnfit(
            f"{export.what} would arrive incomplete:\n  " + "\n  ".join(holes[:10]) + "\n"
            "Commit these files themselves, or install them as a package."
        )


@contextmanager
def export_build_context(project: Path, revision: str, dockerfile: str) -> Iterator[BuildContext]:
    """Yield a copy of the project as it is in that commit.  Raises ProjectUnfit."""
    export = export_commit(project, revision)
    # A link out of the project may have its target in the image.
    refuse_holes(export)
    refuse_secrets(export.tar, export.what, "Your application")
    with TemporaryDirectory(prefix="flightmode-build-") as name:
        root = Path(name) / "commit"
        directory = root / export.project.directory
        with tarfile.open(fileobj=io.BytesIO(export.tar)) as files:
            # git writes no path that leaves the directory, and none behind a link.
            files.extraction_filter = lambda member, _: member
            # git gives each file the commit's time, in seconds, which two commits can share.  BuildKit would take
            # a file of the same size and time from the previous build.
            for member in files:
                member.mtime = time.time()
            files.extractall(root)
        path = directory / dockerfile
        # Both files may be marked export-ignore, and the Dockerfile may lie above the project.
        if not export.project.has_file(dockerfile):
            content = _read_committed_file(project, export.commit, dockerfile)
            if content is None:
                raise ProjectUnfit(f"{export.what} has no {dockerfile}.\nCommit it, or correct `app.image.dockerfile`.")
            path = Path(name) / "Dockerfile"
            path.write_bytes(content)
        ignored = directory / ".dockerignore"
        if not ignored.is_symlink() and (patterns := _read_committed_file(project, export.commit, ignored.name)):
            ignored.write_bytes(patterns)
        yield BuildContext(directory, path, export.commit, read_subject(project, export), describe_uncommitted(project))


def _read_committed_file(project: Path, commit: str, path: str) -> bytes | None:
    try:
        return run_git(project, "", "cat-file", "blob", f"{commit}:./{path}")
    except ProjectUnfit:
        return None


def read_subject(project: Path, export: GitExport) -> str:
    return _read_git_text(project, f"{export.what} can't be read", "log", "-1", "--format=%s", export.commit, "--")


def hash_words(*words: str) -> str:
    return hashlib.sha256("\0".join(words).encode(errors="surrogateescape")).hexdigest()


def find_repository_root(project: Path, path: str) -> Path:
    """Return the directory in which the project has that path."""
    return project.resolve().joinpath(*(".." for _ in Path(path).parts))


def refuse_secrets(tar: bytes, what: str, reader: str) -> None:
    if secret := _find_cluster_secret(tar):
        raise ProjectUnfit(
            f"{what} contains the cluster's secrets, such as {secret}. {reader} could "
            "read them, and take the cluster over.\n"
            "Remove the cluster's directory from git, add it to .gitignore, and commit."
        )


def find_outward_links(tar: bytes) -> Iterator[str]:
    with tarfile.open(fileobj=io.BytesIO(tar)) as files:
        for each in files:
            if each.issym():
                to = _follow_link(each)
                if to.partition("/")[0] in ("..", "") and not f"{to}/".startswith(_ON_THE_MACHINES):
                    yield f"{each.name} is a link out of the project"


def _find_lfs_pointers(tar: bytes) -> Iterator[str]:
    with tarfile.open(fileobj=io.BytesIO(tar)) as files:
        for member in files:
            if member.isfile() and (file := files.extractfile(member)) and file.read(100).startswith(_LFS_POINTER):
                yield f"{member.name} is a Git LFS pointer"


def _find_cluster_secret(tar: bytes) -> str:
    with tarfile.open(fileobj=io.BytesIO(tar)) as files:
        paths = [Path(each.name) for each in files if each.isfile()]
    homes = {each.parent for each in paths if each.name == "flightmode.toml"}
    inside = (each for each in paths if homes.intersection(each.parents))
    return next((str(each) for each in inside if any(map(each.match, _OF_A_CLUSTER))), "")


def describe_uncommitted(project: Path) -> str:
    status = _read_git_text(project, "`git status` has failed", "status", "--porcelain", "--", ".")
    if not (lines := status.splitlines()):
        return ""
    names = ", ".join(each[3:] for each in lines[:3]) + (", …" if lines[3:] else "")
    return f"Not deployed: {format_count(len(lines), 'uncommitted change')} ({names})."


def _read_git_text(project: Path, failure: str, *words: str) -> str:
    return run_git(project, failure, *words).decode(errors="replace").rstrip("\n")


def run_git(project: Path, failure: str, *words: str) -> bytes:
    # The user's own settings must not change line ends, file modes or the output.
    settings = ("core.autocrlf=false", "core.eol=lf", "tar.umask=022", "log.showSignature=false")
    command = ["git", "-C", str(project), *(word for each in settings for word in ("-c", each))]
    try:
        done = subprocess.run([*command, *words], capture_output=True, check=False)
    except FileNotFoundError:
        raise ProjectUnfit("git is not installed", hint="sudo apt-get install git") from None
    if done.returncode != 0:
        said = done.stderr.decode(errors="replace").strip()
        raise ProjectUnfit(f"{failure}:\n  {said}")
    return done.stdout
