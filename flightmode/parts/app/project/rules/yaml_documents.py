"""Parses a project's YAML files as Compose and the platforms do, where PyYAML's defaults would refuse them."""

import re
from typing import Any

import yaml

from flightmode.parts.app.project.rules.committed_files import ProjectFiles

_SafeLoader: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""Compose's parser is a port of libyaml.  PyYAML's own refuses a tab after a value, and a `?` in a list in brackets."""


class OverridingTable(dict[str, Any]):
    """A mapping with Compose's tag `!override`.  It replaces an earlier one, and is not merged with it."""


class OverridingList(list[Any]):
    """A list with that tag."""


class _Composer(yaml.composer.Composer):  # type: ignore[misc]
    def compose_node(self, parent: Any, index: Any) -> yaml.Node | None:
        # YAML lets an anchor be defined again.
        if not self.check_event(yaml.AliasEvent):
            self.anchors.pop(self.peek_event().anchor, None)
        return super().compose_node(parent, index)


class _Loader(_Composer, _SafeLoader):  # type: ignore[misc]
    def __init__(self, text: str) -> None:
        _SafeLoader.__init__(self, text)
        _Composer.__init__(self)


def _construct_tagged(loader: _Loader, node: Any) -> object:
    """Compose ignores a tag that it does not know."""
    if isinstance(node, yaml.MappingNode):
        table = {str(key): value for key, value in loader.construct_mapping(node, deep=True).items()}
        return OverridingTable(table) if node.tag == "!override" else table
    if isinstance(node, yaml.SequenceNode):
        entries = loader.construct_sequence(node, deep=True)
        return OverridingList(entries) if node.tag == "!override" else entries
    return loader.construct_scalar(node)


def _construct_plain(loader: _Loader, node: Any) -> object:
    """A value keeps its spelling.  PyYAML would make `no` false, `3.10` 3.1, and the ports `22:22` one number."""
    text = str(loader.construct_scalar(node))
    if text in ("true", "false"):
        return text == "true"
    return int(text) if re.fullmatch("0|-?[1-9][0-9]{0,17}", text) else text


_Loader.add_constructor(None, _construct_tagged)
_Loader.add_constructor("!reset", lambda _loader, _node: None)
_Loader.add_constructor("tag:yaml.org,2002:bool", _construct_plain)
_Loader.add_constructor("tag:yaml.org,2002:int", _construct_plain)
_Loader.add_constructor("tag:yaml.org,2002:float", _construct_plain)
# YAML 1.2 has neither type, so `2027-13-45` and `=` are text.
_Loader.add_constructor("tag:yaml.org,2002:timestamp", _Loader.construct_yaml_str)
_Loader.add_constructor("tag:yaml.org,2002:value", _Loader.construct_yaml_str)


def read_yaml_documents(project: ProjectFiles, path: str) -> list[dict[str, Any]]:
    """Return a file's documents that are not empty.  A value with `!reset` is None.  Raises ProjectUnfit."""
    try:
        documents = [document for document in yaml.load_all(project.read_text(path), _Loader) if document is not None]
    except yaml.MarkedYAMLError as error:
        # The error's own text quotes the line, which may have a password.
        line = f"line {error.problem_mark.line + 1}: " if error.problem_mark else ""
        raise project.build_unreadable_error(path, f"{line}{error.problem}") from None
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        raise project.build_unreadable_error(path, " ".join(str(error).split())) from None
    if not all(isinstance(document, dict) for document in documents):
        raise project.build_unreadable_error(path, "it holds no YAML mapping")
    return documents
