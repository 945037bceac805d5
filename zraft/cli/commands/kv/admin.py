"""`zraft kv compact` and `zraft kv resolve`: the store's history, and writes of unknown outcome."""

from zraft.advice import suggest
from zraft.cli.commands.kv.options import At, RequestId, verb_group
from zraft.cli.options import CommandContext, command
from zraft.cli.output import document_of
from zraft.cli.parameters import argument
from zraft.cli.shared.connect import connected, writing
from zraft.cli.shared.values import served_fields

verbs = verb_group()


@command(verbs, "kv compact", examples=["zraft kv compact 1042"])
def compact(
    run: CommandContext,
    revision: int = argument("REVISION", "The oldest revision to keep.", min=1),
    at: At = None,
    request_id: RequestId = None,
) -> None:
    """Discard the history before a revision, which frees its memory."""
    with writing(run, at, request_id, suggest("kv compact", revision)) as (kv, target):
        result = kv.compact(revision, at=target)
    document = document_of(
        "zraft.kv.compact/1", oldest=revision, rev=result.revision, **served_fields(result)
    )
    run.out.result(document, lambda: run.out.line(f"OK  the oldest revision is {revision}"))


FATES = {
    "applied": "applied at index {index}",
    "withdrawn": "not applied, and it never will be",
    "forgotten": "answered earlier; the cluster no longer stores the result",
}


@command(verbs, "kv resolve", examples=["zraft kv resolve 1f-3"])
def resolve_request(
    run: CommandContext,
    request_id: str = argument("REQUEST_ID", "The id of the write, from its error message."),
) -> None:
    """Find out whether a write with an unknown outcome was applied.

    If it was not, the cluster withdraws it, so that it never will be.
    """
    with connected(run, None) as (client, _):
        found = client.resolve(request_id)
    fate = found.fate.name.lower()
    document = document_of(
        "zraft.kv.resolve/1",
        request_id=request_id,
        fate=fate,
        applied_index=found.applied_index or None,
        refused=bool(found.code),
        **served_fields(found),
    )
    refused = ", and refused by the state machine" if found.code else ""
    run.out.result(
        document, lambda: run.out.line(FATES[fate].format(index=found.applied_index) + refused)
    )
