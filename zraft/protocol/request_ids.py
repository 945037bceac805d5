"""Request ids, and their text form.

8f3c01aa-19     without a session: the client's nonce (8 hex digits, the first at least 8) and a
                number. It identifies one attempt
1f-3            in a session: the session in hex and the sequence. With it you can repeat the write,
                or query its outcome

With either, `zraft trace` shows what happened to the request.
"""

from zraft.errors import ControlError

WriteId = tuple[int, int]
"""The (session, sequence) pair that identifies a write."""

NO_WRITE_ID: WriteId = (0, 0)
WITHOUT_SESSION = 1 << 31
"""The bit that is set in every nonce. A session that looks like one gets a leading 0."""

_DIGITS = frozenset("0123456789abcdef")


def format_request_id(request_id: int) -> str:
    """Format a request id without a session as nonce and number: `8f3c01aa-19`."""
    return f"{request_id >> 32:08x}-{request_id & 0xFFFFFFFF}"


def format_write_id(write_id: WriteId) -> str:
    """Format the request id of a write in a session: `1f-3`."""
    session, sequence = write_id
    looks_like_nonce = WITHOUT_SESSION <= session < 1 << 32
    return f"{'0' if looks_like_nonce else ''}{session:x}-{sequence}"


def display_id(write_id: WriteId, request_id: int) -> str:
    """Format a request id: session and sequence if it has them, else nonce and number."""
    return format_write_id(write_id) if write_id[0] else format_request_id(request_id)


def parse_write_id(text: str) -> WriteId:
    """Return the session and the sequence of a request id; ControlError for anything else."""
    session, dash, number = text.partition("-")
    is_number = number.isascii() and number.isdigit() and len(number) <= 19
    is_valid = dash and 0 < len(session) <= 15 and set(session) <= _DIGITS and is_number
    if is_valid and len(session) == 8 and int(session, 16) & WITHOUT_SESSION:
        raise ControlError(
            f"the request {text} was sent without a session",
            why="the cluster does not remember such a request: you can neither repeat it nor "
            "ask about it",
            try_="write within a session: with client.session() as session: …",
        )
    if not is_valid or not (int(session, 16) and int(number)):
        raise ControlError(
            f'"{text}" is not the request id of a write in a session',
            why="such an id is the session in hex, a dash and a number from 1 on",
            try_="copy it from the message of the unknown outcome: 1f-3",
        )
    return int(session, 16), int(number)
