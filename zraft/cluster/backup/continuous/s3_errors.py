"""What an error of obstore means. It has only a message, which ends in a dump of Rust values."""

import re
from typing import Literal, NamedTuple


class Failure(NamedTuple):
    """Why a request has failed, and what to try."""

    why: str
    advice: str
    kind: Literal["passing", "no connection", "lasting"] = "lasting"


def failure_of(error: Exception) -> Failure:
    """Explain an error of obstore, or a `TimeoutError`."""
    words, _, dump = " ".join(str(error).split()).partition(" Debug source:")
    server = url[0] if (url := re.search(r"https?://[^/\s]+", words)) else "the server"
    # For a failed connection, the words are always "error sending request".
    if flaw := re.search(r"InvalidCertificate\( (?:Other\w*\( )*(\w+)", dump):
        return Failure(
            f"the certificate of {server} is not valid: {flaw[1]}",
            "check AWS_ENDPOINT_URL; for a private CA, name its PEM file in SSL_CERT_FILE",
        )
    if cause := re.search(r'ConnectError\(.* (?:message|error): "(.*?)"', dump):
        advice = "check the server, the network, AWS_REGION and AWS_ENDPOINT_URL"
        return Failure(f"no connection to {server}: {cause[1]}", advice, "no connection")
    if name := re.search(r'invalid path: .*?"(.*?)"(?= |$)', words):
        return Failure(
            f'the object "{name[1]}" of another program has a name that stops the listing',
            "rename or delete that object, and give the backups a prefix of their own",
        )
    status = re.search(r"status code: ((\d{3})[\w ]*)", words)
    if said := re.search(r"<Code>(.*?)</Code> ?<Message>(.*?)</Message>", words):
        why = f"{said[1]}: {said[2]}"
    elif "HTTP error: " in words:
        why = f"the connection to {server} broke"
    else:
        why = words if status is None else f"{server} answered {status[1]}"
    is_busy = status is not None and re.fullmatch(r"408|429|5(?!01)\d\d", status[2])
    is_late = isinstance(error, TimeoutError) or why.startswith("RequestTimeout:")  # AWS's is a 400
    if is_busy or is_late or "HTTP error: " in words:
        return Failure(why, "the same command later, or with a longer --timeout", "passing")
    return Failure(why, "check the bucket, the key and its rights, AWS_REGION and AWS_ENDPOINT_URL")
