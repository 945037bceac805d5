"""`zraft kv ttl`: the remaining time to live of a key."""

from zraft.cli.commands.kv.options import At, Key, verb_group
from zraft.cli.kv_text.values import excerpt, format_lease, key_fields
from zraft.cli.options import CommandContext, command
from zraft.cli.output import document_of
from zraft.cli.shared.connect import connected
from zraft.cli.shared.values import format_left, served_fields, to_bytes
from zraft.errors import NotFound

verbs = verb_group()


@command(
    verbs, "kv ttl", examples=["zraft kv ttl session/7", "zraft kv ttl session/7 --field left_ms"]
)
def ttl(run: CommandContext, key: Key, at: At = None) -> None:
    """Print how long a key has left, or "none" if it does not expire.

    Exit 4 if there is no such key.
    """
    with connected(run, at) as (client, target):
        while True:
            result = client.kv.entry(to_bytes(key), at=target)
            if result.item is None:
                raise NotFound(f'no key "{excerpt(key)}"')
            lease = result.item.lease
            facts = client.kv.lease(lease, limit=0, at=target).facts if lease else None
            if facts or not lease:
                break  # otherwise the lease expired between the two reads, and the key has changed
    document = document_of(
        "zraft.kv.ttl/1",
        **key_fields(to_bytes(key)),
        lease=format_lease(lease) if facts else None,
        ttl_ms=facts.ttl_ms if facts else None,
        left_ms=facts.left_ms if facts else None,
        **served_fields(result),
    )
    run.out.result(document, lambda: run.out.line(format_left(facts.left_ms) if facts else "none"))
