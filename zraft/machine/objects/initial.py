"""The initial values of a class's fields, as the log records them.

Each node computes them by constructing the class, and `uuid4()` in a constructor gives each node a
different one. So from level 5 on they are in the schema, and all nodes take those of the leader.
"""

from collections.abc import Mapping
from zlib import crc32

from zraft.machine.objects.fields import ExactField
from zraft.machine.objects.schema import Initial
from zraft.machine.objects.views import Changes
from zraft.protocol.entries import pack

MAX_LOGGED_BYTES = 256 << 10
"""The limit for all new initial values together. Beyond it, the log has only checksums."""


def record_initial(
    fields: Mapping[str, ExactField], earlier: Mapping[str, Initial], *, has_old_data: bool
) -> dict[str, Initial]:
    """Return the initial values for a schema. Those of the `earlier` schema stay.

    Args:
        has_old_data: commands ran below level 5. A value that was converted then stays converted.
    """
    recorded, room = {}, MAX_LOGGED_BYTES
    sizes = {name: len(pack(field.initial)) for name, field in fields.items()}
    for name in sorted(fields, key=sizes.__getitem__):
        field = fields[name]
        room -= sizes[name]
        if name in earlier and not earlier[name].is_refused:
            recorded[name] = earlier[name]
        else:
            rows = field.initial if room >= 0 else None
            is_refused = field.misfit is not None and not has_old_data
            recorded[name] = Initial(checksum(field.initial), rows, is_refused)
    return recorded


def own_rows(recorded: Initial, *fields: ExactField) -> Changes | None:
    """Return the initial rows of this node's class, as the level that recorded them wrote them.

    Args:
        fields: one field, at each level that has a schema.

    Returns:
        None if the class has another initial value than the log.
    """
    return next((one.initial for one in fields if checksum(one.initial) == recorded.checksum), None)


def checksum(rows: Changes) -> int:
    """Return a hash of rows and their order."""
    return crc32(pack(rows))
