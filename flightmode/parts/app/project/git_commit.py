"""Exports one commit of the user's project with git, on the user's computer.

`export_commit` returns an `ExportedCommit`.  Everything that Flightmode learns about a project or sends to a machine
comes from that export, and never from the working tree.
"""

import io
import posixpath
import re
import subprocess
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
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
_SUBMODULE_MODE: Final = "160000 "
_LINK_MODE: Final = "120000 "
_MAYBE_COMPOSE: Final = re.compile(r"(compose|prod)[^/]*\.ya?ml$")
_BUILD_INPUTS: Final = (*LOCK_FILES, ".python-version", "runtime.txt")
"""Without one of these files, a build would succeed with other versions."""
_MACHINE_DIRECTORIES: Final = (f"{HOME}/", "/usr/")
"""Every machine has these, so a link may point into them."""
_SECRET_NAMES: Final = (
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
_SECRET_PATHS: Final = (
    *(f"secrets/{name}" for name in _SECRET_NAMES),
    "ca.key",
    "operator/client.key",
    "tls/client.key",
    "tls/node.key",
)
"""Below a directory with a flightmode.toml, a path that ends like this is a secret of the cluster."""


@dataclass(frozen=True, slots=True)
class ExportedCommit:
    """The project's files in one commit.  Each method raises ProjectUnfit if git fails."""

    checkout: Path
    """The project's directory on this computer."""
    commit: str
    prefix: str
    """The project's directory in the repository: empty, or with a final slash."""
    label: str
    """Names the project and the commit in messages."""
    tar: bytes
    """The output of `git archive` for the project's directory, or for its whole uv workspace."""
    project: ProjectFiles
    """The content of `tar`."""
    omissions: tuple[str, ...]
    """A sentence for each submodule or input of the build that `git archive` left out."""

    def refuse_incomplete(self, *, allows_outside_links: bool = False) -> None:
        """Raise ProjectUnfit if a machine would not get the content of every file."""
        problems = [*self.omissions, *_describe_lfs_pointers(self.tar)]
        if not allows_outside_links:
            problems += _describe_outside_links(self.tar)
        if problems:
            raise ProjectUnfit(
                f"{self.label} would arrive incomplete:\n  " + "\n  ".join(problems[:10]) + "\n"
                "Commit these files themselves, or install them as a package."
            )

    def refuse_cluster_secrets(self) -> None:
        """Raise ProjectUnfit if the application could read the cluster's secrets in its own files."""
        self._refuse_secrets_in(self.tar, reader="Your application")

    def export_repository_for_frontend(self) -> bytes:
        """Return a tar of the whole repository, because a front end may lie outside the project's directory.

        Raises ProjectUnfit if that contains the cluster's secrets.
        """
        tar = _run_git_archive(_find_ancestor(self.checkout, self.prefix), self.commit, self.label)
        self._refuse_secrets_in(tar, reader="The front end's build")
        return tar

    def read_subject(self) -> str:
        """Return the first line of the commit's message."""
        return _read_git_text(
            self.checkout, f"{self.label} can't be read", "log", "-1", "--format=%s", self.commit, "--"
        )

    def read_committed_file(self, path: str) -> bytes | None:
        """Return a file of the commit, even if the export lacks it.  `path` is relative to the project's directory."""
        try:
            return _run_git(self.checkout, "", "cat-file", "blob", f"{self.commit}:./{path}")
        except ProjectUnfit:
            return None

    def describe_uncommitted_changes(self, *, includes_workspace: bool) -> str:
        """Return a warning about changes that the deploy leaves out, or an empty string."""
        directory = _find_ancestor(self.checkout, self.project.directory) if includes_workspace else self.checkout
        status = _read_git_text(directory, "`git status` has failed", "status", "--porcelain", "--", ".")
        if not (lines := status.splitlines()):
            return ""
        names = ", ".join(line[3:] for line in lines[:3]) + (", …" if lines[3:] else "")
        return f"Not deployed: {format_count(len(lines), 'uncommitted change')} ({names})."

    def _refuse_secrets_in(self, tar: bytes, reader: str) -> None:
        if secret := _find_cluster_secret(tar):
            raise ProjectUnfit(
                f"{self.label} contains the cluster's secrets, such as {secret}. {reader} could "
                "read them, and take the cluster over.\n"
                "Remove the cluster's directory from git, add it to .gitignore, and commit."
            )


def export_commit(checkout: Path, revision: str = "HEAD") -> ExportedCommit:
    """Export the project in the directory `checkout`, as it is in that revision.  Raises ProjectUnfit."""
    if not checkout.is_dir():
        raise ProjectUnfit(
            f"{checkout} is not a directory. Name your project's directory.\n"
            "To run a command of your own, give it a machine: -- ./release.sh {host}"
        )
    prefix = _read_git_text(checkout, f"{checkout.absolute()} is in no git repository", "rev-parse", "--show-prefix")
    resolve_revision = ("rev-parse", "--verify", "--end-of-options", f"{revision}^{{commit}}")
    commit = _read_git_text(checkout, f"the repository has no commit {revision!r}", *resolve_revision)
    label = f"{checkout.absolute()} in commit {commit[:12]}"
    member = _find_workspace_member(checkout, commit, prefix)
    root = _find_ancestor(checkout, member)
    tree_entries = _read_git_text(root, f"{label} can't be read", "ls-tree", "-r", "-z", commit).split("\0")
    if not any(tree_entries):
        raise ProjectUnfit(f"{label} has no files.\nCommit your project, or name its directory.")
    tar = _run_git_archive(root, commit, label)
    project = ProjectFiles(_read_tar_files(tar), member)
    omissions = tuple(_describe_omissions(tree_entries, project))
    return ExportedCommit(checkout, commit, prefix, label, tar, project, omissions)


def read_project(directory: Path, revision: str = "HEAD") -> ProjectFiles:
    """Return the files that a deploy of that commit would send, and the repository around them.

    Raises ProjectUnfit.
    """
    exported = export_commit(directory, revision)
    if not exported.prefix:
        return exported.project
    root = _find_ancestor(directory, exported.prefix)
    listing = ("ls-tree", "-r", "--name-only", "-z", exported.commit)
    paths = _read_git_text(root, f"{exported.label} can't be read", *listing).split("\0")
    if not any(_MAYBE_COMPOSE.search(path) and not path.startswith(exported.prefix) for path in paths):
        return exported.project
    files = _read_tar_files(_run_git_archive(root, exported.commit, exported.label))
    return replace(exported.project, repository=ProjectFiles(files, exported.prefix.removesuffix("/")))


def refuse_other_checkout(project: Path, directory: Path) -> None:
    """Raise RequestWrong if `directory` is in a clone or worktree of the project at another commit.

    The user who types `deploy` there may mean either.
    """
    checkouts = (project, directory)
    try:
        heads = {_read_git_text(checkout, "", "rev-parse", "HEAD") for checkout in checkouts}
        root_commits = {_read_git_text(checkout, "", "rev-list", "--max-parents=0", "HEAD") for checkout in checkouts}
    except ProjectUnfit:
        return  # One of them is in no repository.  If that is the project, `export_commit` reports it.
    if len(heads) == 2 and len(root_commits) == 1:
        raise RequestWrong(
            f"`app.project` is {project}, but you are in another checkout of it, at another "
            "commit.\nName the directory that you mean.",
            hint="flightmode deploy .",
        )


def _find_workspace_member(checkout: Path, commit: str, prefix: str) -> str:
    """Return the project's directory in its uv workspace, or `.` if it belongs to no workspace."""
    own, *ancestors = (str(directory / "pyproject.toml") for directory in Path(prefix, "x").parents)
    arguments = ("ls-tree", "--full-tree", "-z", commit, "--", own, *ancestors)
    entries = _read_git_text(checkout, "git can't list the commit", *arguments).split("\0")
    committed = {entry.partition("\t")[2]: entry for entry in entries}
    if own not in committed:
        return "."
    for path in ancestors:
        if path not in committed or committed[path].startswith(_LINK_MODE):
            continue
        content = _run_git(checkout, f"{path} can't be read", "cat-file", "blob", f"{commit}:{path}")
        member = str(Path(prefix).relative_to(Path(path).parent))
        if is_member(ProjectFiles({"pyproject.toml": content}), member):
            return member
    return "."


def _find_ancestor(checkout: Path, relative_path: str) -> Path:
    """Return the directory from which `relative_path` leads to `checkout`."""
    return checkout.resolve().joinpath(*(".." for _ in Path(relative_path).parts))


def _read_tar_files(tar: bytes) -> dict[str, bytes]:
    """Return each file's content by its path.  A link to a file gets that file's content."""
    with tarfile.open(fileobj=io.BytesIO(tar)) as archive:
        targets = {member.name: _resolve_link(member) for member in archive if member.issym()}
        opened = ((member.name, archive.extractfile(member)) for member in archive if member.isfile())
        files = {name: file.read() for name, file in opened if file}
    return files | {name: files[target] for name, target in targets.items() if target in files}


def _resolve_link(link: tarfile.TarInfo) -> str:
    return posixpath.normpath(posixpath.join(posixpath.dirname(link.name), link.linkname))


def _describe_omissions(tree_entries: list[str], project: ProjectFiles) -> Iterator[str]:
    """Compare the lines of `git ls-tree` with the exported files."""
    build_inputs = {path for name in _BUILD_INPUTS for path in (name, project.path_from_root(name))}
    for entry in tree_entries:
        path = entry.partition("\t")[2]
        if entry.startswith(_SUBMODULE_MODE):
            yield f"{path} is a submodule"
        elif path in build_inputs and path not in project.files and not entry.startswith(_LINK_MODE):
            yield f"{path} decides the build, but .gitattributes marks it export-ignore"


def _describe_lfs_pointers(tar: bytes) -> Iterator[str]:
    with tarfile.open(fileobj=io.BytesIO(tar)) as archive:
        for member in archive:
            if member.isfile() and (file := archive.extractfile(member)) and file.read(100).startswith(_LFS_POINTER):
                yield f"{member.name} is a Git LFS pointer"


def _describe_outside_links(tar: bytes) -> Iterator[str]:
    with tarfile.open(fileobj=io.BytesIO(tar)) as archive:
        for link in filter(tarfile.TarInfo.issym, archive):
            target = _resolve_link(link)
            if target.partition("/")[0] in ("..", "") and not f"{target}/".startswith(_MACHINE_DIRECTORIES):
                yield f"{link.name} is a link out of the project"


def _find_cluster_secret(tar: bytes) -> str:
    """Return the path of one of the cluster's secrets, or an empty string."""
    with tarfile.open(fileobj=io.BytesIO(tar)) as archive:
        paths = [Path(member.name) for member in archive if member.isfile()]
    cluster_directories = {path.parent for path in paths if path.name == "flightmode.toml"}
    candidates = (path for path in paths if cluster_directories.intersection(path.parents))
    return next((str(path) for path in candidates if any(map(path.match, _SECRET_PATHS))), "")


def _run_git_archive(directory: Path, commit: str, label: str) -> bytes:
    return _run_git(directory, f"{label} can't be packed", "archive", "--format=tar", commit)


def _read_git_text(directory: Path, failure: str, *arguments: str) -> str:
    return _run_git(directory, failure, *arguments).decode(errors="replace").rstrip("\n")


def _run_git(directory: Path, failure: str, *arguments: str) -> bytes:
    """Return git's output.  Raises ProjectUnfit with a message that begins with `failure`."""
    # The user's own settings must not change line ends, file modes or the output.
    settings = ("core.autocrlf=false", "core.eol=lf", "tar.umask=022", "log.showSignature=false")
    command = ["git", "-C", str(directory), *(word for setting in settings for word in ("-c", setting))]
    try:
        process = subprocess.run([*command, *arguments], capture_output=True, check=False)
    except FileNotFoundError:
        raise ProjectUnfit("git is not installed", hint="sudo apt-get install git") from None
    if process.returncode != 0:
        stderr = process.stderr.decode(errors="replace").strip()
        raise ProjectUnfit(f"{failure}:\n  {stderr}")
    return process.stdout
