"""The mutants of a source file, and a seeded draw among them.

Only the bodies of functions are changed. Asserts, annotations, texts and the arguments of
exceptions stay as they are.
"""

import ast
import copy
import difflib
import hashlib
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple

_COMPARISONS = {
    ast.Lt: (ast.LtE, ast.Gt),
    ast.LtE: (ast.Lt, ast.GtE),
    ast.Gt: (ast.GtE, ast.Lt),
    ast.GtE: (ast.Gt, ast.LtE),
    ast.Eq: (ast.NotEq,),
    ast.NotEq: (ast.Eq,),
    ast.Is: (ast.IsNot,),
    ast.IsNot: (ast.Is,),
    ast.In: (ast.NotIn,),
    ast.NotIn: (ast.In,),
}
_OPERATORS = {ast.Add: ast.Sub, ast.Sub: ast.Add, ast.And: ast.Or, ast.Or: ast.And}
_FUNCTIONS = {"min": "max", "max": "min", "any": "all", "all": "any"}
_FUNCTION = ast.FunctionDef | ast.AsyncFunctionDef


class Mutant(NamedTuple):
    """One change of a file: `replacement` takes the place of the bytes from `start` to `end`."""

    name: str  # stays the same while other functions, and the lines around it, change
    path: str
    line: int  # where its statement begins
    source: bytes
    start: int
    end: int
    replacement: str

    def mutated(self) -> bytes:
        """Return the changed file."""
        return self.source[: self.start] + self.replacement.encode() + self.source[self.end :]

    def diff(self) -> str:
        """Return the change as a patch for `git apply`."""
        old, new = (text.decode().splitlines(True) for text in (self.source, self.mutated()))
        return "".join(difflib.unified_diff(old, new, f"a/{self.path}", f"b/{self.path}"))


def draw(mutants: Iterable[Mutant], count: int, seed: int) -> list[Mutant]:
    """Return `count` mutants. A larger count, or an edit elsewhere, keeps most of the draw."""
    return sorted(mutants, key=lambda mutant: _hash(seed, mutant.name))[:count]


def mutants_of(path: str, source: bytes) -> Iterator[Mutant]:
    """Yield every mutant of a file."""
    tree, lines = ast.parse(source), source.splitlines(keepends=True)
    constants = sorted({ast.unparse(node) for node in ast.walk(tree) if _is_member(node)})
    seen: Counter[tuple[str, ...]] = Counter()
    for function, statement, node in _places(tree):
        for changed, replacement in _changes(node, constants):
            start = sum(map(len, lines[: changed.lineno - 1])) + changed.col_offset
            end = sum(map(len, lines[: changed.end_lineno - 1])) + changed.end_col_offset
            key = path, function, source[start:end].decode(), replacement
            seen[key] += 1
            name = _hash(*key, seen[key])[:8]
            yield Mutant(name, path, statement.lineno, source, start, end, replacement)


def _hash(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()


def _places(
    node: ast.AST, function: str = "", statement: ast.stmt | None = None
) -> Iterator[tuple[str, ast.stmt, ast.AST]]:
    """Yield each node that may change, after the name of its function and its statement."""
    if _only_asserts(node) or isinstance(node, ast.JoinedStr | ast.pattern):
        return
    if isinstance(node, ast.stmt):
        statement = node
    if function:
        yield function, statement, node
    if isinstance(node, _FUNCTION):
        function, children = node.name, node.body
    elif isinstance(node, ast.AnnAssign):
        children = [node.value] if node.value else []
    else:
        children = [] if isinstance(node, ast.Raise) else ast.iter_child_nodes(node)
    for child in children:
        yield from _places(child, function, statement)


def _only_asserts(node: ast.AST) -> bool:
    if isinstance(node, ast.If | ast.For):
        return all(map(_only_asserts, node.body + node.orelse))
    return isinstance(node, ast.Assert)


def _is_member(node: ast.AST) -> bool:
    """Return whether this is a constant of a class, like `Role.LEADER`."""
    match node:
        case ast.Attribute(ast.Name(owner), name):
            return owner[0].isupper() and name.isupper()
    return False


def _changes(node: ast.AST, constants: list[str]) -> Iterator[tuple[ast.AST, str]]:
    """Yield this node or its condition, with each text that may take its place."""
    if _can_be_dropped(node):
        yield node, "pass"
    if isinstance(node, ast.If | ast.IfExp):
        yield from ((node.test, text) for text in ("True", "False"))
        if not isinstance(node.test, ast.Compare):  # which has its own opposite
            yield node.test, f"(not ({ast.unparse(node.test)}))"
    for variant in _variants(node, constants):
        text = ast.unparse(variant)
        yield node, text if isinstance(variant, ast.stmt | ast.Constant) else f"({text})"


def _can_be_dropped(node: ast.AST) -> bool:
    """Return whether a statement has an effect, and no later one fails for lack of a name."""
    match node:
        case ast.Assign(targets):
            parts = (part for target in targets for part in getattr(target, "elts", [target]))
            return not any(isinstance(part, ast.Name) for part in parts)
        case ast.Expr(ast.Call()) | ast.Return(None) | ast.Raise() | ast.Break() | ast.Continue():
            return True
    return isinstance(node, ast.AugAssign | ast.Delete)


def _variants(node: ast.AST, constants: list[str]) -> Iterator[ast.AST]:
    match node:
        case ast.Compare(ops=operators):
            for at, operator in enumerate(operators):
                for other in _COMPARISONS[type(operator)]:
                    yield _with(node, ops=[*operators[:at], other(), *operators[at + 1 :]])
        case ast.BoolOp(operator, values):
            yield _with(node, op=_OPERATORS[type(operator)]())
            for at in range(len(values)):
                yield _with(node, values=values[:at] + values[at + 1 :])
        case ast.BinOp(op=ast.Add() | ast.Sub()) | ast.AugAssign(op=ast.Add() | ast.Sub()):
            yield _with(node, op=_OPERATORS[type(node.op)]())
        case ast.Call(ast.Name(name)) if name in _FUNCTIONS:
            yield _with(node, func=ast.Name(_FUNCTIONS[name]))
        case ast.Constant(bool(value)):
            yield ast.Constant(not value)
        case ast.Constant(int(value)):
            yield from (ast.Constant(other) for other in (value - 1, value + 1) if other >= 0)
        case ast.Attribute(ast.Name(owner)) if _is_member(node):
            members = [name for name in constants if name.startswith(f"{owner}.")]
            if len(members) > 1:
                yield ast.Name(members[members.index(ast.unparse(node)) - 1])


def _with(node: ast.AST, **fields: object) -> ast.AST:
    changed = copy.copy(node)
    vars(changed).update(fields)
    return changed
