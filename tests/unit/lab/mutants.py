"""Mechanical mutants of an answer: the slips that a learner makes, one at a time."""

import ast
import copy
from collections.abc import Iterator

ORDERS = ast.Lt, ast.LtE, ast.Eq, ast.NotEq, ast.GtE, ast.Gt
OPPOSITES = {ast.In: ast.NotIn, ast.NotIn: ast.In, ast.Is: ast.IsNot, ast.IsNot: ast.Is}


def mutants(text: str) -> dict[str, str]:
    """Return the text of each mutant, by its changed line."""
    tree, found = ast.parse(text), {}
    lines = ast.unparse(tree).splitlines()
    operands = {ast.unparse(one): one for one in ast.walk(tree) if isinstance(one, ast.Attribute)}
    for node in [*ast.walk(tree)]:
        for other in _slips(node, [*operands.values()]):
            mutant = ast.unparse(copy.deepcopy(tree, {id(node): other}))
            for old, new in zip(lines, mutant.splitlines(), strict=True):
                if new.strip() in {"if True:", "if False:"}:  # any condition can become these
                    found[f"{new.strip()}  # {old.strip()[3:-1]}"] = mutant
                elif old != new:
                    found[new.strip()] = mutant
    return found


def _slips(node: ast.AST, operands: list[ast.Attribute]) -> Iterator[ast.AST]:
    match node:
        case ast.Compare(left, [op], right):
            others = ORDERS if isinstance(op, ORDERS) else [OPPOSITES[type(op)]]
            yield from (ast.Compare(left, [other()], right) for other in others)
        case ast.Attribute(ctx=ast.Load()):  # another term for a term, an index for an index
            unit = node.attr.rpartition("_")[2]
            yield from (one for one in operands if one.attr.endswith(unit))
        case ast.Constant(value) if type(value) is int:
            yield from (ast.Constant(value - 1), ast.Constant(value + 1))
        case ast.BoolOp(op, values):
            yield ast.BoolOp(ast.Or() if isinstance(op, ast.And) else ast.And(), values)
            for i in range(len(values)):
                rest = values[:i] + values[i + 1 :]
                yield ast.BoolOp(op, rest) if rest[1:] else rest[0]
            yield from _brackets(node)
        case ast.BinOp(ast.BinOp(a, inner, b), outer, c):
            yield ast.BinOp(a, inner, ast.BinOp(b, outer, c))
        case ast.UnaryOp(ast.Not(), operand):
            yield operand
        case ast.If() | ast.IfExp():
            for value in (True, False):
                other = copy.copy(node)
                other.test = ast.Constant(value)
                yield other


def _brackets(node: ast.BoolOp) -> Iterator[ast.AST]:
    """Turn `a and (b or c)` into `a and b or c`, and into `a and c or b`; likewise with `or`."""
    for inner in node.values:
        if isinstance(inner, ast.BoolOp):
            for bound in inner.values:
                first = ast.BoolOp(node.op, [bound if one is inner else one for one in node.values])
                yield ast.BoolOp(inner.op, [first, *(v for v in inner.values if v is not bound)])
