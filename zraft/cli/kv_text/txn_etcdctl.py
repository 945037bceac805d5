"""Transactions in the format of `etcdctl txn`: three blocks, each ended by one empty line.

    mod("key1") > "0"               compares

    put key1 "overwrote-key1"       requests if all compares are true

    put key1 "created-key1"         requests otherwise

Double quotes hold Go's escapes, single quotes hold none, and any other word is taken as it is.
"""

import re
from collections.abc import Iterable, Iterator

from zraft.cli.kv_text.txn_parts import (
    MAX_WORDS,
    RELATIONS,
    BadLine,
    Operands,
    add_condition,
    add_operation,
    lease,
    number,
)
from zraft.cli.kv_text.values import excerpt
from zraft.machine.kv.commands import (
    Compare,
    Delete,
    DeleteRange,
    Get,
    Operation,
    Put,
    Range,
    RangeFlag,
    Set,
    Take,
    Target,
    Txn,
    prefix_end,
)

TARGETS = {
    **dict.fromkeys(("value", "val"), Target.VALUE),
    **dict.fromkeys(("version", "ver"), Target.VERSION),
    **dict.fromkeys(("create", "c"), Target.CREATE_REVISION),
    **dict.fromkeys(("mod", "m"), Target.MOD_REVISION),
    "lease": Target.LEASE,
}
FLAGS = {
    "put": {"lease", "prev-kv", "ignore-value", "ignore-lease"},
    "get": {"prefix", "from-key", "limit", "keys-only", "count-only"}
    | {"consistency", "print-value-only", "order", "sort-by", "rev"},
    "del": {"prefix", "from-key", "prev-kv"},
}
_WITH_VALUE = {"lease", "limit", "consistency", "order", "sort-by", "rev"}
_ONLY_DEFAULT = {"order": "ASCEND", "sort-by": "KEY", "rev": "0"}

_STRING = r'"(?:[^"\\]++|\\.)*+"'
_COMPARE_START = re.compile(rf"(?:{'|'.join(TARGETS)})\(")
_COMPARE = re.compile(rf"(\w+)\(({_STRING}|`[^`]*`)\)\s*+([!=<>]++)\s*+({_STRING}|`[^`]*`|\d+)")
_WORD = re.compile(rf"""({_STRING}|'[^']*'|[^'" \t][^ \t]*+)(?:[ \t]+|$)""")
_PROMPT = re.compile(r"(?:# *)?(?:compares|(?:success|failure) requests \([a-z, ]+\)):")
_ESCAPE = re.compile(r"\\(x[0-9a-fA-F]{2}|[0-3][0-7]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|.)")
_SIMPLE_ESCAPES = dict(zip('abfnrtv\\"', '\a\b\f\n\r\t\v\\"', strict=True))


class EtcdctlParser:
    """Reads a transaction of etcdctl line by line."""

    def __init__(self, operands: Operands, *, begins_with_compare: bool) -> None:
        self._operands = operands
        self._compares: list[Compare] = []
        self._branches: tuple[list[Operation], list[Operation]] = ([], [])
        self._block = 0
        self._begins_with_compare = begins_with_compare

    def read(self, line: str) -> None:
        """Take the next line."""
        line = line.strip()
        if not line:
            if self._compares or not self._begins_with_compare:
                self._block += 1
        elif _is_remark(line):
            pass
        elif self._block == 0:
            add_condition(self._compares, self._compare(line))
        elif self._block <= 2:
            add_operation(self._branches[self._block - 1], self._request(line))
        else:
            raise BadLine(
                "this line follows the third block, where etcdctl stops reading",
                "separate compares, success and failure requests by exactly one empty line",
            )

    def finish(self) -> Txn:
        """Return the transaction."""
        return Txn(self._compares, *self._branches)

    def _compare(self, line: str) -> Compare:
        found = _COMPARE.fullmatch(line)
        if found is None or found[1] not in TARGETS or found[3] not in RELATIONS:
            raise BadLine(
                f'{excerpt(line)} is not a compare, like: mod("key") > "0"',
                "an empty line ends the compares, also if there are none",
            )
        target, key = TARGETS[found[1]], self._operands.key(_unquoted(found[2], "`"))
        operand = self._operands.compared(target, _unquoted(found[4], "`"))
        return Compare(target, RELATIONS[found[3]], key, operand)

    def _request(self, line: str) -> Operation:
        verb, *rest = _words(line)
        verb = "del" if verb == "delete" else verb
        if verb not in FLAGS:
            raise BadLine(f'"{excerpt(verb)}" is none of put, get, del')
        arguments, flags = _arguments_and_flags(verb, iter(rest))
        if verb == "put":
            return self._put(arguments, flags)
        start, end = self._range(verb, arguments, flags)
        if verb == "del":
            if "prev-kv" in flags:
                return Take(start, end)
            return Delete(start) if end is None else DeleteRange(start, end)
        only = RangeFlag.KEYS_ONLY if "keys-only" in flags else RangeFlag.NONE
        only |= RangeFlag.COUNT_ONLY if "count-only" in flags else RangeFlag.NONE
        limit = number(flags.get("limit", "0"))
        return Get(start) if end is None and not only else Range(start, end, limit, only)

    def _put(self, arguments: list[str], flags: dict[str, str]) -> Operation:
        keeps_value, keeps_lease = "ignore-value" in flags, "ignore-lease" in flags
        if len(arguments) != (1 if keeps_value else 2):
            usage = "put KEY --ignore-value" if keeps_value else "put KEY VALUE"
            raise BadLine(f"expected {usage}", "quote a value that contains spaces")
        lease_id = lease(flags.get("lease", "0"))
        if keeps_lease and lease_id:
            raise BadLine("--lease and --ignore-lease contradict each other")
        key = self._operands.key(arguments[0])
        value = None if keeps_value else self._operands.value(arguments[1])
        if value is not None and not flags:
            return Put(key, value)
        return Set(key, value, None if keeps_lease else lease_id, previous="prev-kv" in flags)

    def _range(
        self, verb: str, arguments: list[str], flags: dict[str, str]
    ) -> tuple[bytes, bytes | None]:
        """Return the start and the end of what a request reads or deletes."""
        ends = len(arguments) - 1 + ("prefix" in flags) + ("from-key" in flags)
        if not arguments or ends > 1:
            raise BadLine(
                f"expected {verb} KEY, and at most one of RANGE_END, --prefix, --from-key"
            )
        if not ends or arguments[1:] == [""]:
            return self._operands.key(arguments[0]), None
        start = self._operands.prefix(arguments[0])
        if "prefix" in flags:
            return start, prefix_end(start)
        if "from-key" in flags or arguments[1] == "\0":
            return start, b""
        return start, self._operands.prefix(arguments[1])


def begins_with_compare(lines: Iterable[str]) -> bool:
    """Return whether the first line with content is a compare, which only etcdctl's format has."""
    first = next((line for line in map(str.strip, lines) if line and not _is_remark(line)), "")
    return _COMPARE_START.match(first) is not None


def failure_block_line(lines: Iterable[str]) -> int | None:
    """Return where the failure requests begin, if the text is etcdctl's without compares.

    Such a text is also a list of our operations, and then both blocks would run.
    """
    block, first_lines = 0, dict[int, int]()
    for line_number, line in enumerate(map(str.strip, lines), 1):
        if not line:
            block += 1
        elif block in {1, 2} and line.split(maxsplit=1)[0] in {*FLAGS, "delete"}:
            first_lines.setdefault(block, line_number)
        elif not _PROMPT.fullmatch(line):
            return None
    return first_lines[2] if len(first_lines) == 2 else None


def _is_remark(line: str) -> bool:
    """Return whether a line is a comment, or a prompt that was copied from `etcdctl txn -i`."""
    return line.startswith("#") or _PROMPT.fullmatch(line) is not None


def _words(line: str) -> list[str]:
    """Return the words of a request, still in their quotes."""
    words: list[str] = []
    position = 0
    while position < len(line):
        if len(words) == MAX_WORDS:
            raise BadLine("the line has too many words", "quote a value that contains spaces")
        found = _WORD.match(line, position)
        if found is None:
            raise BadLine(
                f"the quote in column {position + 1} is not closed at the end of a word",
                r"between double quotes, write a quote as \" and a line break as \n",
            )
        words.append(found[1])
        position = found.end()
    return words


def _arguments_and_flags(verb: str, words: Iterator[str]) -> tuple[list[str], dict[str, str]]:
    arguments: list[str] = []
    flags: dict[str, str] = {}
    for word in words:
        if word == "--":
            arguments += map(_unquoted, words)
        elif word.startswith("--"):
            name, has_value, value = word[2:].partition("=")
            if name not in FLAGS[verb]:
                raise BadLine(f"{verb} has no flag --{excerpt(name)}")
            if name in _WITH_VALUE:
                flags[name] = _unquoted(value if has_value else next(words, ""))
            elif not has_value or value == "true":
                flags[name] = ""
            elif value != "false":
                raise BadLine(f'--{name} is true or false, not "{excerpt(value)}"')
        elif word.startswith("#") and arguments and verb != "put":
            # etcdctl would read `del a #old` as the range from "a" to "#old".
            raise BadLine("this format has no comments after a request", "remove it, or quote it")
        else:
            arguments.append(_unquoted(word))
    for name, default in _ONLY_DEFAULT.items():
        if flags.get(name, default).upper() != default:
            raise BadLine(f"a transaction in zraft supports only --{name} {default}")
    return arguments, flags


def _unquoted(word: str, raw_quote: str = "'") -> str:
    """Return the text of a word. Bytes that are not UTF-8 become surrogates, as in `sys.argv`."""
    if len(word) >= 2 and word[0] == word[-1] == '"':
        return _ESCAPE.sub(_unescaped, word[1:-1])
    return word[1:-1] if len(word) >= 2 and word[0] == word[-1] == raw_quote else word


def _unescaped(found: re.Match[str]) -> str:
    escape = found[1]
    if escape in _SIMPLE_ESCAPES:
        return _SIMPLE_ESCAPES[escape]
    if len(escape) > 1:
        code = int(escape, 8) if escape[0].isdigit() else int(escape[1:], 16)
        if escape[0] not in "uU":
            return bytes([code]).decode(errors="surrogateescape")
        if code < 0xD800 or 0xDFFF < code <= 0x10FFFF:
            return chr(code)
    raise BadLine(f"{excerpt(found[0])} is not an escape", r"write a backslash as \\")
