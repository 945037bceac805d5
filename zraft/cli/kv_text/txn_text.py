"""Transactions as text, for `zraft kv txn`. `txn_words` has the quoting rules.

    if                              all have to be true; may be left out
        version job/1 = 0           also: value, created, modified, lease; and !=, <, >
        every version job/ < 9      of each key that starts with job/
    then
        put job/1 "mine"            also: put KEY VALUE LEASE, put KEY VALUE --lease LEASE
        get job/1                   also: scan PREFIX, take PREFIX (reads and deletes)
    else
        delete job/1                also: delete-prefix PREFIX
        if …                        a nested transaction, up to its end
        end
    end                             the last one may be left out

`txn_etcdctl` reads etcdctl's format. A text that has two readings is refused.
"""

import io
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from zraft.advice import suggest
from zraft.cli.kv_text.txn_etcdctl import EtcdctlParser, begins_with_compare, failure_block_line
from zraft.cli.kv_text.txn_parts import (
    RELATIONS,
    BadLine,
    Operands,
    add_condition,
    add_operation,
    lease,
)
from zraft.cli.kv_text.txn_words import Word, split_words
from zraft.cli.kv_text.values import excerpt, lease_id
from zraft.errors import ControlError, did_you_mean
from zraft.machine.kv.commands import (
    MAX_DEPTH,
    MAX_RAISED_OPERATIONS,
    NESTED_FACTOR,
    Compare,
    Delete,
    DeleteRange,
    Get,
    Operation,
    Put,
    Range,
    Set,
    Take,
    Target,
    Txn,
    prefix_end,
)

FORMATS = ("zraft", "etcdctl")
TARGETS = {
    "value": Target.VALUE,
    "version": Target.VERSION,
    "created": Target.CREATE_REVISION,
    "modified": Target.MOD_REVISION,
    "lease": Target.LEASE,
}
ON_KEY: dict[str, Callable[[bytes], Operation]] = {"get": Get, "delete": Delete}
ON_PREFIX: dict[str, Callable[[bytes, bytes], Operation]] = {
    "scan": Range,
    "take": Take,
    "delete-prefix": DeleteRange,
}
OPERATIONS = ("put", *ON_KEY, *ON_PREFIX)
PARTS = ("if", "then", "else", "end")

_QUOTING = "quote a word that contains spaces or begins with #"
_ETCDCTL = "for etcdctl's format, add --format etcdctl"


def _utf8(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def parse_txn(
    text: str,
    to_bytes: Callable[[str], bytes] = _utf8,
    *,
    encoding: str | None = None,
    format_: str | None = None,
    name: str = "standard input",
) -> Txn:
    """Return the transaction; ControlError names the line that is wrong.

    Args:
        encoding: of the values.
        format_: one of `FORMATS`. Without it, only a compare of etcdctl selects that format.
        name: the name of the input in messages.
    """
    operands = Operands(to_bytes, encoding)
    has_compare = begins_with_compare(_lines(text))
    parser: Parser | EtcdctlParser
    if format_ == "etcdctl" or (format_ is None and has_compare):
        parser = EtcdctlParser(operands, begins_with_compare=has_compare)
    else:
        parser = Parser(operands)
    number = 0
    try:
        if format_ is None and (number := failure_block_line(_lines(text)) or 0):
            raise BadLine(
                "this block is ambiguous: etcdctl would skip it, and zraft would run it",
                "add --format etcdctl or --format zraft",
            )
        for number, line in enumerate(_lines(text), 1):  # noqa: B007  # the error names it
            parser.read(line)
        return parser.finish()
    except BadLine as error:
        raise ControlError(
            f"{name}, line {number} of the transaction: {error.what}",
            why="nothing was sent",
            try_=tuple(filter(None, (error.advice, suggest("kv txn --help")))),
        ) from None


def _lines(text: str) -> Iterator[str]:
    """Yield the lines. `str.splitlines` would also cut a value at U+2028 or a form feed."""
    return (line.removesuffix("\n") for line in io.StringIO(text, newline=None))


@dataclass
class OpenTxn:
    """A transaction whose `end` has not been read. `part` is empty before its first line."""

    part: str
    first_line: int
    compares: list[Compare] = field(default_factory=list)
    then: list[Operation] = field(default_factory=list)
    otherwise: list[Operation] = field(default_factory=list)

    @property
    def branch(self) -> list[Operation]:
        """The branch that is being read."""
        return self.otherwise if self.part == "else" else self.then

    @property
    def txn(self) -> Txn:
        """What has been read."""
        return Txn(self.compares, self.then, self.otherwise)


class Parser:
    """Reads a transaction in zraft's format line by line."""

    def __init__(self, operands: Operands) -> None:
        self._operands = operands
        self._outermost = OpenTxn("", 1)
        self._open = [self._outermost]
        self._lines = 0
        self._operations = 0

    def read(self, line: str) -> None:
        """Take the next line."""
        self._lines += 1
        if words := split_words(line):
            self._take(self._statement(words))

    def finish(self) -> Txn:
        """Return the transaction."""
        if len(self._open) > 1:
            raise BadLine(
                f'the nested "if" of line {self._open[-1].first_line} has no "end"',
                'write "end" after the last line that belongs to it',
            )
        return self._outermost.txn

    def _statement(self, words: list[Word]) -> str | Compare | Operation:
        """Return the part, condition or operation that the words are."""
        first = words[0].text
        if not self._open:
            raise BadLine(f'"{excerpt(first)}" after the end', "send one transaction at a time")
        if first in PARTS:
            if len(words) > 1:
                raise BadLine(f'"{first}" needs a line of its own')
            return first
        if self._open[-1].part == "if":
            return self._condition([word.text for word in words])
        return self._operation(first, words[1:])

    def _take(self, statement: str | Compare | Operation) -> None:
        current = self._open[-1]
        if isinstance(statement, str):
            self._begin_part(current, statement)
        elif isinstance(statement, Compare):
            add_condition(current.compares, statement)
        else:
            current.part = current.part or "then"
            self._add(current, statement)

    def _begin_part(self, current: OpenTxn, part: str) -> None:
        if part == "end":
            self._open.pop()
            if self._open:
                self._add(self._open[-1], current.txn)
        elif part == "if" and current.part in {"then", "else"}:
            if len(self._open) == MAX_DEPTH:
                raise BadLine(f"transactions are nested at most {MAX_DEPTH} deep")
            self._open.append(OpenTxn("if", self._lines))
        elif current.part and PARTS.index(part) <= PARTS.index(current.part):
            raise BadLine(
                f'"{part}" cannot follow "{current.part}"',
                'write each part once, in the order if, then, else; close a nested one with "end"',
            )
        else:
            current.part = part

    def _add(self, current: OpenTxn, operation: Operation) -> None:
        self._operations += 1
        if self._operations > (most := NESTED_FACTOR * MAX_RAISED_OPERATIONS):
            raise BadLine(f"a transaction has at most {most} operations in all")
        add_operation(current.branch, operation)

    def _condition(self, words: list[str]) -> Compare:
        every = words[0] == "every"
        match words[every:]:
            case [what, key, relation, operand] if what in TARGETS and relation in RELATIONS:
                target = TARGETS[what]
                start = self._operands.prefix(key) if every else self._operands.key(key)
                compared = self._operands.compared(target, operand)
                end = prefix_end(start) if every else None
                return Compare(target, RELATIONS[relation], start, compared, end)
        advice = f"compare {', '.join(TARGETS)} with =, !=, < or >, with spaces between the words"
        raise BadLine(
            f'"{excerpt(" ".join(words))}" is not a condition, like: version KEY = 0',
            'write "then" before the operations' if words[0] in OPERATIONS else advice,
        )

    def _operation(self, verb: str, words: list[Word]) -> Operation:
        if verb == "put":
            return self._put(words)
        if verb not in OPERATIONS:
            raise BadLine(f'"{excerpt(verb)}" is none of {", ".join(OPERATIONS)}', _advice(verb))
        if verb == "scan" and not words:
            return Range(b"", b"")
        if len(words) != 1:
            usage = f"{verb} {'KEY' if verb in ON_KEY else 'PREFIX'}"
            is_etcdctl = any(word.text.startswith("--") for word in words)
            raise BadLine(f"expected {usage}", _ETCDCTL if is_etcdctl else _QUOTING)
        if verb in ON_KEY:
            return ON_KEY[verb](self._operands.key(words[0].text))
        prefix = self._operands.prefix(words[0].text)
        return ON_PREFIX[verb](prefix, prefix_end(prefix))

    def _put(self, words: list[Word]) -> Operation:
        match [word.text for word in words]:
            case [_, _]:
                lease_ = 0
            case [_, _, "--lease", given]:
                lease_ = lease(given)
            case [_, _, given] if given.startswith("--lease="):
                lease_ = lease(given.removeprefix("--lease="))
            case [_, _, flag, *_] if flag.partition("=")[0] == "--ttl":
                raise BadLine(
                    "a put in a transaction has no --ttl",
                    "get a lease from "
                    + suggest("lease grant")
                    + ", and write: put KEY VALUE --lease LEASE",
                )
            case [_, _, given]:
                lease_ = _third_word(words[1], given)
            case _:
                raise BadLine("expected put KEY VALUE, or put KEY VALUE LEASE", _QUOTING)
        key, value = self._operands.key(words[0].text), self._operands.value(words[1].text)
        return Set(key, value, lease_) if lease_ else Put(key, value)


def _third_word(value: Word, word: str) -> int:
    """Return the lease after a value, unless it may be the second word of that value.

    The store refuses a lease that does not exist, but it would accept 0, which means no lease.
    """
    found = lease_id(word)
    if found is None or (value.is_bare and (value.text == "--lease" or found == 0)):
        raise BadLine(
            f'"{excerpt(word)}" after the value "{excerpt(value.text)}" is not a lease id',
            "quote a value that contains spaces, or write: put KEY VALUE --lease LEASE",
        )
    return found


def _advice(verb: str) -> str:
    if verb in {*TARGETS, "every"}:
        return 'write "if" before the conditions'
    if verb == "del":
        return f'write "delete"; {_ETCDCTL}'
    meant = did_you_mean(verb[:20].lower(), (*OPERATIONS, *PARTS))
    return f"did you mean {meant}?" if meant else ""
