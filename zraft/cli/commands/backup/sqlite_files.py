"""What `zraft backup restore` says about an imported SQLite file."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from zraft.cli.commands.backup.contents import shown_path
from zraft.cli.output import plural

if TYPE_CHECKING:
    from zraft.cluster.backup.sqlite.importing import Imported


def import_document(imported: Imported) -> dict[str, Any]:
    """Return the JSON fields of an import."""
    return {
        "path": shown_path(imported.source),
        "class": imported.class_name,
        "rows": imported.rows,
        "differences": imported.differences,
    }


def imported_rows(imported: Imported) -> str:
    """Return what was imported, as the object of a sentence."""
    indexes = imported.full_text_indexes
    # An index's documents are usually the rows of a table, which must not count twice.
    counts = [count for name, count in imported.rows.items() if name not in indexes]
    parts = []
    if indexes:
        parts.append(f"{len(indexes)} full-text {'index' if len(indexes) == 1 else 'indexes'}")
    if counts or not indexes:
        parts.append(f"{plural(sum(counts), 'row')} in {plural(len(counts), 'table')}")
    return f"{' and '.join(parts)} of {imported.source.name}"


def import_warnings(imported: Imported) -> list[str]:
    """Return a warning for each difference between the two schemas."""
    return [f"{text}; the cluster follows the class" for text in imported.differences]
