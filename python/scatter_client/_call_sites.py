"""Finds out how a program uses the truth of a condition, which `__bool__` is not told."""

import ast
import dis
import linecache
from functools import lru_cache
from itertools import islice
from types import CodeType, FrameType
from typing import Literal, NamedTuple

MAX_CACHED_SITES = 256


class Site(NamedTuple):
    """The instruction that evaluated `lock.held`."""

    code: CodeType
    offset: int
    # Equal functions of different files have equal code objects.
    file: str

    @staticmethod
    def of(frame: FrameType) -> "Site":
        return Site(frame.f_code, frame.f_lasti, frame.f_code.co_filename)


def taking_operator(frame: FrameType) -> Literal["and", "or"] | None:
    """Returns the operator if the frame computes the value of `a and b` or `a or b`, as opposed to a branch or loop."""
    code, at = frame.f_code.co_code, frame.f_lasti
    # Python 3.11 has its own jumps for this. Later versions copy the operand before they test it.
    if not (dis.opname[code[at]].endswith("_OR_POP") or dis.opname[code[at - 2]] == "COPY"):
        return None
    jumps = (name for opcode in code[at::2] if "JUMP" in (name := dis.opname[opcode]))
    return "and" if "FALSE" in next(jumps, "") else "or"


@lru_cache(MAX_CACHED_SITES)
def only_asks(site: Site) -> bool:
    """Returns whether the source is `while x.held`, `not x.held` or `bool(x.held)`, and selects no condition.

    Bytecode does not tell a loop from a branch. Without the source, the answer is the safe one: no.
    """
    try:
        tree = ast.parse("".join(linecache.getlines(site.file)))
    except (SyntaxError, ValueError):
        return False
    _, line, _, column = next(islice(site.code.co_positions(), site.offset // 2, None))
    parents = {child: node for node in ast.walk(tree) for child in ast.iter_child_nodes(node)}
    reads = (it for it in parents if isinstance(it, ast.Attribute) and it.attr == "held")
    node: ast.AST | None = next((it for it in reads if (it.end_lineno, it.end_col_offset) == (line, column)), None)
    if node is None:
        return False
    is_flag = False
    while True:
        match parent := parents[node]:
            case ast.UnaryOp(op=ast.Not()) | ast.Call(func=ast.Name(id="bool")):
                is_flag = True
            case ast.BoolOp() | ast.BinOp() | ast.Subscript() if _has_sequence_operand(parent):
                return False
            case ast.BoolOp():
                pass
            case ast.While():
                return True
            case ast.If(body=body, orelse=orelse):
                if any(_collects_a_fence(it) for it in ast.walk(parents[parent])):
                    return False
                return is_flag and not any(_may_be_conditions(it) for step in body + orelse for it in ast.walk(step))
            case ast.IfExp() | ast.comprehension():
                return False
            case _:
                return is_flag
        node = parent


def _has_sequence_operand(node: ast.AST) -> bool:
    return any(isinstance(it, ast.List | ast.Tuple) for it in ast.iter_child_nodes(node))


def _collects_a_fence(node: ast.AST) -> bool:
    """Recognises the steps that build conditions one by one, which `continue` or `return` can skip."""
    match node:
        case ast.Yield(value=it) | ast.Call(func=ast.Attribute(attr="append"), args=[it]):
            return isinstance(it, ast.Attribute) and it.attr == "held"
    return False


def _may_be_conditions(node: ast.AST) -> bool:
    """Recognises a fence, and the values that programs use in place of one."""
    match node:
        case ast.Attribute(attr="held") | ast.List(elts=[]) | ast.Tuple(elts=[]) | ast.Constant(value=None):
            return True
    return False
