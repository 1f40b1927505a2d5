"""The file that names the stanza of a cluster made from backups, and its ancestors.

It lies in the data directory, so clones, rewinds and backups carry it along.  The repository has a
copy.  Without the file, the stanza is the cluster's name.  Each major upgrade adds a stanza too.
"""

import json
from dataclasses import asdict
from pathlib import Path
from typing import Final

from cattrs import BaseValidationError, Converter

from flightmode.backup.stanza_naming import add_upgrades_to_ancestry
from flightmode.errors import ArchiveError, shell_quote
from flightmode.model.backups.stanza import UPGRADES, Ancestry, ClusterOrigin, StanzaUpgrade
from flightmode.repository.old_passphrase_chain import ancestry_up_to_passphrase
from flightmode.repository.pgbackrest_settings import RENEWALS, ArchiveConfig

NAME: Final = "flightmode.ancestry"
_CONVERTER: Final = Converter()


def dump(ancestry: Ancestry) -> str:
    return json.dumps([asdict(each) for each in ancestry], indent=1) + "\n"


def load(text: str) -> Ancestry | None:
    """Decode the file.  None: it is damaged.  Fields that a later release adds are ignored."""
    try:
        return _CONVERTER.structure(json.loads(text), Ancestry) or None
    except (ValueError, TypeError, BaseValidationError):
        return None


def read_ancestry(data_dir: Path, cluster: str) -> Ancestry:
    """Return the ancestry of the data in `data_dir`.  Raises ArchiveError.

    A copy that was adopted under another name still has the file, but not that stanza.
    """
    return add_upgrades_to_ancestry(_read_ancestry_file(data_dir, cluster), read_major_upgrades(data_dir))


def read_full_ancestry(config: ArchiveConfig) -> Ancestry:
    """Like `read_ancestry`, with the stanzas that new passphrases have begun.  Raises ArchiveError.

    Those are not in the data directory, because a restore in place would bring an older one back.
    """
    born, renewed = _read_ancestry_file(config.data_dir, config.stanza), config.renewed
    continues = [x.stanza for x in born] == [x.stanza for x in renewed[: len(born)]]
    return add_upgrades_to_ancestry(renewed if continues else born, read_major_upgrades(config.data_dir))


def read_passphrase_stanzas(secrets_dir: Path, passphrase: str) -> Ancestry:
    """Return `ArchiveConfig.renewed`.  Raises ArchiveError."""
    path = secrets_dir / RENEWALS
    try:
        found = load(path.read_text(errors="replace"))
    except FileNotFoundError:
        return ()
    except OSError as failure:
        raise ArchiveError(f"can't read {path}: {failure.strerror}") from None
    if found is None:
        raise _build_damaged_error(path)
    return ancestry_up_to_passphrase(found, passphrase)


def read_major_upgrades(data_dir: Path) -> tuple[StanzaUpgrade, ...]:
    """Return the major upgrades of the data in `data_dir`, oldest first.  Raises ArchiveError."""
    path = data_dir / UPGRADES
    try:
        return _CONVERTER.structure(json.loads(path.read_text()), tuple[StanzaUpgrade, ...])
    except FileNotFoundError:
        return ()
    except OSError as failure:
        raise ArchiveError(f"can't read {path}: {failure.strerror}") from None
    except (ValueError, TypeError, BaseValidationError):
        raise _build_damaged_error(path) from None


def _build_damaged_error(path: Path) -> ArchiveError:
    text = f"{path} is damaged: copy it from another database node"
    return ArchiveError(text, hint=f"cat {shell_quote(path)}")


def _read_ancestry_file(data_dir: Path, cluster: str) -> Ancestry:
    path = data_dir / NAME
    try:
        found = load(path.read_text(errors="replace"))
    except FileNotFoundError:
        return (ClusterOrigin(cluster),)
    except OSError as failure:
        raise ArchiveError(f"can't read {path}: {failure.strerror}") from None
    if found is None:
        raise _build_damaged_error(path)
    return found if found[0].stanza == cluster else (ClusterOrigin(cluster),)
