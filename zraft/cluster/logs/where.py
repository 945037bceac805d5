"""`--where EXPR`: a condition on the fields of a line, written as in Python.

    role == "leader" and commit > 10
    node != "n3" or term in (4, 5)
    pre_vote == false and node == leader
    not peer                        no such field, or an empty or false one

Names are fields, `a.b` looks into a field that is an object, and text is quoted. `true`, `false`
and `null` mean what they mean in JSON. A field that a line does not have is null. Things of
different kinds are unequal, and none is smaller than the other. `level` is ordered by severity.
There is nothing else: no calls, no arithmetic, no way to reach anything but the line.
"""

import ast
import operator
import re
import warnings
from collections.abc import Callable, Collection, Iterator, Mapping
from itertools import pairwise
from typing import Any

from zraft.advice import quoted
from zraft.core.model import Role
from zraft.errors import ControlError, did_you_mean
from zraft.events.catalog import EVENTS
from zraft.events.spec import CONTEXT_FIELDS, RESERVED_FIELDS
from zraft.text import printable

Fields = Mapping[str, Any]
Value = Callable[[Fields], Any]
Condition = Callable[[Fields], bool]

MAX_LENGTH = 1000
MAX_DEPTH = 50
LEVELS = ("trace", "debug", "info", "warning", "error")
LOG_FIELDS = RESERVED_FIELDS.union(
    CONTEXT_FIELDS, *(spec.fields + spec.optional for spec in EVENTS.values())
)
"""Every field that a log line can have."""

_CONSTANTS = {"true": True, "false": False, "null": None, "none": None}
_ROLE_FIELDS = frozenset({"role", "old", "new"})
_ENUM_FIELDS = frozenset("role level event kind reason place code rule outcome socket".split())
"""Fields that hold one of a few words. Some of those words are also names of fields."""
_CHOICES: dict[str, tuple[str, ...]] = {
    "role": tuple(role.value for role in Role),
    "level": LEVELS,
    "event": (*EVENTS, "stderr"),
}
_NUMBER_FIELD = re.compile(r"(.*_)?(term|index|pid|seq|ms|us|ns)|commit|applied|last|count|bytes")
_BARE_TEXT = re.compile(r"[^\W\d][\w.-]*")
_EXAMPLE = """--where 'role == "leader" and commit > 10'"""
_ORDERED: dict[type[ast.cmpop], Callable[[Any, Any], bool]] = {
    ast.Lt: operator.lt,
    ast.LtE: operator.le,
    ast.Gt: operator.gt,
    ast.GtE: operator.ge,
    ast.In: lambda left, right: left in right,
    ast.NotIn: lambda left, right: left not in right,
}


def parse_where(text: str, known: Collection[str] | None = None) -> Condition:
    """Parse a condition.

    Args:
        text: the condition.
        known: the fields that exist. Any other word is refused, and so are a field that may have
            been meant as text and a text that its field never holds. None checks neither.

    Raises:
        ControlError: the text is not such a condition.
    """
    if len(text) > MAX_LENGTH:
        raise _refused(f"{text[:20]}…", f"it is longer than {MAX_LENGTH} characters")
    text = text.strip()
    try:
        with warnings.catch_warnings(action="ignore"):  # about escapes such as "\d"
            tree = ast.parse(text, mode="eval").body
    except (SyntaxError, ValueError, RecursionError, MemoryError) as error:
        raise _refused(text, _syntax_fault(text, error)) from error
    if _is_deeper(tree, MAX_DEPTH):
        raise _refused(text, f"it is nested more than {MAX_DEPTH} levels deep")
    if known is not None:
        _check_words(tree, text, known)
        _check_texts(tree)
    value = _value(tree, text)
    return lambda fields: bool(value(fields))


def nearest(word: str, known: Collection[str], kind: str) -> str:
    """Return the advice for a word that is none of the `known` fields or events."""
    meant = did_you_mean(word, sorted(known))
    return f"did you mean {meant}?" if meant else f"see docs/reference/events.md for all {kind}"


def _syntax_fault(text: str, error: Exception) -> str:
    if re.search(r"&&|\|\||!(?!=)", text):
        return "the operators are written and, or, not"
    if re.search(r"(?<![=!<>:])=(?!=)", text):
        return "equality is written =="
    return getattr(error, "msg", None) or "it is not an expression"


def _is_deeper(node: ast.AST, depth: int) -> bool:
    return depth < 0 or any(_is_deeper(child, depth - 1) for child in ast.iter_child_nodes(node))


# Words without quotes


def _check_words(tree: ast.expr, text: str, known: Collection[str]) -> None:
    """Refuse words that would silently be read as a missing field, or as the wrong one."""
    words = [*_words(tree, text)]
    unknown = [word for word in words if _field_of(word) not in known]
    compared = [pair for pair in _comparisons(tree) if pair[0] in known and pair[1] in words]
    operands = {word for _, word in compared}
    ambiguous = [word for field, word in compared if _may_be_text(field, _source(word, text))]
    unquoted = [word for word in unknown if word in operands]
    if typos := [word for word in unknown if word not in operands]:
        name = _source(typos[0], text)
        raise ControlError(
            f'--where: no field "{name}"',
            why=f'a word without quotes names a field; text is written "{name}"',
            try_=nearest(name, known, "fields"),
        )
    if not unquoted and not ambiguous:
        return
    fixed = f"--where {quoted(_with_quotes(text, {*unquoted, *ambiguous}))}"
    name = _source((unquoted or ambiguous)[0], text)
    if not unquoted:
        raise ControlError(
            f'--where: "{name}" is ambiguous',
            why=f'without quotes it is the field {name}, but it may mean the text "{name}"',
            try_=fixed,
        )
    meant = did_you_mean(name, sorted(known))
    raise ControlError(
        f'--where: no field "{name}"',
        why="a word without quotes names a field; text needs quotes",
        try_=(fixed, f"or did you mean the field {meant}?") if meant else fixed,
    )


def _words(node: ast.expr, text: str) -> Iterator[ast.expr]:
    """Yield what is written as one word, such as `term`, `election.won` or `pre-candidate`."""
    if isinstance(node, ast.Name) and node.id.lower() in _CONSTANTS:
        return
    is_joined = isinstance(node, ast.Attribute | ast.BinOp)
    if isinstance(node, ast.Name) or (is_joined and _BARE_TEXT.fullmatch(_source(node, text))):
        yield node
    elif not isinstance(node, ast.Call | ast.BinOp):  # these are refused as a whole
        for child in ast.iter_child_nodes(node):
            if isinstance(child, ast.expr):
                yield from _words(child, text)


def _field_of(word: ast.expr) -> str | None:
    while isinstance(word, ast.Attribute):
        word = word.value
    return word.id if isinstance(word, ast.Name) else None


def _comparisons(tree: ast.expr, *, substrings: bool = True) -> Iterator[tuple[str, ast.expr]]:
    """Yield each name that is compared with something, and that operand or each of its items.

    Without `substrings`, leave out comparisons that need no whole value: `"won" in event`, and the
    alphabetical order of texts.
    """
    for node in ast.walk(tree):
        if not isinstance(node, ast.Compare):
            continue
        pairs = pairwise([node.left, *node.comparators])
        for kind, (left, right) in zip(node.ops, pairs, strict=True):
            for one, other in ((left, right), (right, left)):
                if not isinstance(one, ast.Name):
                    continue
                if isinstance(other, ast.Tuple | ast.List):
                    yield from ((one.id, item) for item in other.elts)
                elif substrings or _needs_whole_value(one.id, kind):
                    yield one.id, other


def _needs_whole_value(field: str, kind: ast.cmpop) -> bool:
    if isinstance(kind, ast.In | ast.NotIn):
        return False
    return type(kind) not in _ORDERED or field not in {"role", "event"}


def _may_be_text(field: str, word: str) -> bool:
    """Return whether the name of a field, compared with `field`, may have been meant as text."""
    if {field, word} <= _ROLE_FIELDS or word in _ENUM_FIELDS:
        return False
    return field in _ENUM_FIELDS or (field in _ROLE_FIELDS and word == "leader")


def _source(node: ast.expr, text: str) -> str:
    return ast.get_source_segment(text, node) or ""


def _with_quotes(text: str, words: Collection[ast.expr]) -> str:
    lines = text.encode().splitlines(keepends=True)  # columns count bytes
    for word in sorted(words, key=lambda word: word.col_offset, reverse=True):
        line, start, end = lines[word.lineno - 1], word.col_offset, word.end_col_offset
        lines[word.lineno - 1] = b'%b"%b"%b' % (line[:start], line[start:end], line[end:])
    return b"".join(lines).decode()


# Texts in quotes


def _check_texts(tree: ast.expr) -> None:
    """Refuse a comparison with a text that the field never holds: it would silently match none."""
    for field, operand in _comparisons(tree, substrings=False):
        if not (isinstance(operand, ast.Constant) and isinstance(text := operand.value, str)):
            continue
        what = f'--where: {field} is never "{printable(text)}"'
        if _NUMBER_FIELD.fullmatch(field):
            raise ControlError(what, why="it is a number", try_="write a number, without quotes")
        choices = _CHOICES.get(field)
        if choices is not None and text not in choices:
            meant = did_you_mean(text.lower(), choices)
            listed = (
                "the events in docs/reference/events.md" if field == "event" else ", ".join(choices)
            )
            raise ControlError(
                what, why=f"it is one of {listed}", try_=f'did you mean "{meant}"?' if meant else ()
            )


# Evaluation


def _value(node: ast.expr, text: str) -> Value:
    match node:
        case ast.Constant(value=str() | int() | float() | None as constant):
            return lambda fields: constant
        case ast.Name(id=name) if name.lower() in _CONSTANTS:
            return lambda fields: _CONSTANTS[name.lower()]
        case ast.Name(id=name):
            return lambda fields: fields.get(name)
        case ast.Attribute(value=inner, attr=name):
            owner = _value(inner, text)
            return lambda fields: _member(owner(fields), name)
        case ast.Tuple(elts=parts) | ast.List(elts=parts):
            items = [_value(part, text) for part in parts]
            return lambda fields: [item(fields) for item in items]
        case ast.UnaryOp(op=ast.Not(), operand=inner):
            operand = _value(inner, text)
            return lambda fields: not operand(fields)
        case ast.UnaryOp(op=ast.USub(), operand=ast.Constant(value=int() | float() as number)):
            return lambda fields: -number
        case ast.BoolOp(op=kind, values=parts):
            operands = [_value(part, text) for part in parts]
            choose = all if isinstance(kind, ast.And) else any
            return lambda fields: choose(operand(fields) for operand in operands)
        case ast.Compare(left=left, ops=kinds, comparators=rights):
            operands = [_value(part, text) for part in (left, *rights)]
            is_of_level = any(_field_of(part) == "level" for part in (left, *rights))
            if is_of_level and not any(isinstance(kind, ast.In | ast.NotIn) for kind in kinds):
                return lambda fields: _holds(kinds, [_severity(one(fields)) for one in operands])
            return lambda fields: _holds(kinds, [operand(fields) for operand in operands])
        case _:
            raise _refused(text, f'"{printable(_source(node, text))}" is not a comparison')


def _severity(value: Any) -> Any:
    """Return what orders a level: in a tuple, so that it equals no number."""
    return (LEVELS.index(value),) if value in LEVELS else value


def _holds(kinds: list[ast.cmpop], values: list[Any]) -> bool:
    return all(
        _compare(kind, left, right)
        for kind, left, right in zip(kinds, values[:-1], values[1:], strict=True)
    )


def _compare(kind: ast.cmpop, left: Any, right: Any) -> bool:
    match kind:
        case ast.Eq() | ast.Is():
            return bool(left == right)
        case ast.NotEq() | ast.IsNot():
            return bool(left != right)
        case _:
            try:
                return bool(_ORDERED[type(kind)](left, right))
            except TypeError:  # of different kinds, or no such field
                return False


def _member(owner: Any, name: str) -> Any:
    return owner.get(name) if isinstance(owner, Mapping) else None


def _refused(text: str, why: str) -> ControlError:
    return ControlError(f"--where: not a condition: {printable(text)}", why=why, try_=_EXAMPLE)
