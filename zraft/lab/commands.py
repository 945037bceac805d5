"""The commands of `zraft` that lessons use, for any world.

A `do` line holds a command as you would type it. This module translates it to a call of the
`World`, so that it works on both the simulated and the real cluster.
"""

import re
import shlex
from collections.abc import Sequence

from zraft.errors import ControlError
from zraft.lab.world import Answer, LabFault, Link, World

TIMEOUT_MS = 15_000
_TIME = re.compile(r"(\d+)(ms|s)")
_FLAGS = ("--all", "--power-cut")  # options without a value


def parse_ms(text: str) -> int:
    """Return the milliseconds of `500ms` or `2s`."""
    match = _TIME.fullmatch(text)
    if match is None:
        raise ControlError(f'"{text}" is not a time in a lesson', try_="500ms   or   2s")
    return int(match[1]) * (1000 if match[2] == "s" else 1)


def run_command(world: World, text: str) -> Answer:
    """Run a command, and return its result.

    Raises:
        ZraftError: it failed, as it would on the command line.
        ControlError: lessons have no such command.
    """
    plain, options = _split(text)
    for_ms = parse_ms(options["--for"]) if "--for" in options else None
    at = nodes(world, options["--at"])[0] if "--at" in options else None
    timeout_ms = parse_ms(options.get("--timeout", f"{TIMEOUT_MS}ms"))
    match plain:
        case ["kv", "put", key, value]:
            return world.put(key, value, at=at, timeout_ms=timeout_ms)
        case ["kv", "incr", key]:
            return world.incr(key, at=at, timeout_ms=timeout_ms)
        case ["kv", "get", key]:
            stale, lease = (options.get("--consistency") == one for one in ("stale", "lease"))
            return world.get(key, at=at, timeout_ms=timeout_ms, stale=stale, lease=lease)
        case ["node", "kill", word] if "--power-cut" in options:
            return world.cut_power(nodes(world, word), for_ms)
        case ["node", "kill" | "start" | "restart" | "pause" | "resume" as action, word]:
            return world.act(action, nodes(world, word), for_ms)
        case ["node", "campaign", word]:
            return world.campaign(nodes(world, word)[0])
        case ["node", "add", name]:
            return world.add_node(name, timeout_ms)
        case ["node", "remove", word]:
            return world.remove_node(nodes(world, word)[0], timeout_ms)
        case ["snapshot", "take", word]:
            return world.snapshot(nodes(world, word))
        case ["fault", "heal"] if "--all" in options:
            return world.heal()
        case ["fault", "partition", *words] if words:
            cut = _between([nodes(world, word) for word in words], world.names)
            return world.inject_fault(LabFault(kind="cut", links=cut, for_ms=for_ms))
        case ["fault", "isolate", word]:
            alone = nodes(world, word)
            cut = frozenset(link for link in _all_links(world.names) if {*link} & {*alone})
            return world.inject_fault(LabFault(kind="cut", links=cut, for_ms=for_ms))
        case ["fault", "drop" | "delay" as kind]:
            return world.inject_fault(
                LabFault(
                    kind=kind,
                    links=_links(world, options["--link"]),
                    delay_ms=int(options.get("--ms", "0")),
                    jitter_ms=int(options.get("--jitter", "0")),
                    messages=_messages(options),
                    for_ms=for_ms,
                )
            )
        case ["fault", "disk-slow" | "clock" | "track-writes" as kind_of_node, word]:
            return world.inject_fault(
                LabFault(
                    kind=kind_of_node,
                    nodes=tuple(nodes(world, word)),
                    delay_ms=int(options.get("--ms", "0")),
                    clock_rate=float(options.get("--rate", "1")),
                    seed=int(options.get("--seed", "0")),
                    for_ms=for_ms,
                )
            )
        case _:
            raise ControlError(
                f"lessons have no command `zraft {text}`", try_="see zraft/lab/commands.py"
            )


def _split(text: str) -> tuple[list[str], dict[str, str]]:
    plain, options = [], {}
    words = iter(shlex.split(text))
    for word in words:
        if word.startswith("--"):
            options[word] = "" if word in _FLAGS else next(words, "")
        else:
            plain.append(word)
    return plain, options


def nodes(world: World, word: str) -> list[str]:
    """Return the nodes that a word means: n1,n2 · leader · followers · up · down · all."""
    found: list[str] = []
    leader = world.leader()
    for part in word.split(","):
        match part:
            case "all" | "*":
                found += world.names
            case "up":
                found += world.running()
            case "down":
                found += [name for name in world.names if name not in world.running()]
            case "leader" if leader is not None:
                found.append(leader)
            case "followers":
                found += [name for name in world.running() if name != leader]
            case _ if part in world.names:
                found.append(part)
            case _:
                raise ControlError(f'no node "{part}" here', why=f"there are {world.names}")
    return found


def _all_links(names: Sequence[str]) -> list[Link]:
    return [(one, other) for one in names for other in names if one != other]


def _between(groups: Sequence[Sequence[str]], names: Sequence[str]) -> frozenset[Link]:
    """Return the links between groups; nodes in no group form one more."""
    side = {name: number for number, group in enumerate(groups, 1) for name in group}
    return frozenset(link for link in _all_links(names) if len({side.get(n) for n in link}) == 2)


def _links(world: World, text: str) -> frozenset[Link]:
    one, _, other = text.partition(":")
    sources, targets = nodes(world, one), nodes(world, other or "*")
    return frozenset((a, b) for a, b in _all_links(world.names) if a in sources and b in targets)


def _messages(options: dict[str, str]) -> tuple[str, ...]:
    """Return the names of messages that `--rpc` and `--kind` choose; none: all."""
    names = [options["--rpc"]] if "--rpc" in options else ["append", "vote", "snapshot"]
    endings = {"request": [""], "reply": ["-reply"], None: ["", "-reply"]}[options.get("--kind")]
    if "--rpc" not in options and "--kind" not in options:
        return ()
    return tuple(name + ending for name in names for ending in endings)
