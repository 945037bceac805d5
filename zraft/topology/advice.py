"""Makes the commands in zraft's advice act on the cluster and the host that it is about.

Most code that gives advice knows neither, and writes a plain `zraft node replace n2`. Pasted into
a shell, that would act on the default cluster. So advice is completed where it leaves a program:
in the errors of the command line, of a client and of `Cluster`, and in a node's last words.
`tests/unit/topology/test_advice.py` checks that all harmful advice takes one of these ways.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from zraft.errors import ZraftError
from zraft.inputs.text import quoted
from zraft.topology.paths import ACCESS_FILE_CLUSTER, DEFAULT_CLUSTER, selected_cluster, state_root

# These are not compiled here, because most programs never give advice.
HARMFUL = (
    r"zraft (?:cluster (?:down|restart|deploy|up --etcd off)"
    r"|node (?:stop|kill|pause|restart|remove|replace)"
    r"|host rekey|(?:key|lease|user|role) revoke|(?:kv|user|role) delete|kv (?:compact|rm|import)"
    r"|user (?:passwd|disable-auth)|sqlite (?:drop|undo)|queue (?:purge|cancel|retry))\b"
)
"""The commands that stop, delete, overwrite or rekey something."""
_NOUNS = (
    "cluster|node|host|kv|lease|key|user|role|fault|snapshot|backup|logs|config"
    "|sqlite|queue|call|sql|lock|elect|trace|dashboard"
)
_COMMAND = (
    r"(?:^|then:? )zraft(?= )(?! doctor [/_D])"  # with a directory, doctor needs no name
    rf"|(?<![\w./-])(?<!\ba )(?<!the )zraft(?= (?:-C|{_NOUNS})\b)"
)
_USERS_TEXT = r"""\$'(?:\\.|[^'\\])*'|(?<!\w)'[^']*'|"[^"]*\""""
_FOR_ONE_HOST = r" --here\b| host rekey\b| cluster join\b"
_FOR_ANOTHER_HOST = r"(?:then )?(?:on|there)\b"


class Advisor(NamedTuple):
    """Completes advice about one cluster."""

    cluster: str
    is_selected: bool = False
    """Whether the reader's commands reach this cluster without `-C`."""
    host: str = ""
    """The host that gives the advice, if the reader may be on another one."""
    home: str = ""
    """The cluster's `ZRAFT_HOME`, if the reader's is another one."""

    @classmethod
    def of(cls, directory: Path, environ: Mapping[str, str] = os.environ) -> Advisor:
        """Return the advisor for the cluster STATE/NAME, and a reader with this environment."""
        is_found = directory.parent == state_root(environ) or directory.name == ACCESS_FILE_CLUSTER
        home = "" if is_found else os.fspath(directory.parent)
        return cls(directory.name, directory.name == selected_cluster(environ), home=home)

    def complete(self, advice: str) -> str:
        """Return a line of advice in which each command names its cluster, and its host if needed.

        A command that names a cluster keeps it. So advice may be completed more than once.
        """
        # Users' text, in quotes or after --, may look like a flag or a command.
        own = re.sub(_USERS_TEXT, lambda text: "_" * len(text[0]), advice).partition(" -- ")[0]
        is_elsewhere = re.match(_FOR_ANOTHER_HOST, own) is not None
        names_host = bool(self.host and not is_elsewhere and re.search(_FOR_ONE_HOST, own))
        starts = [found.end() - len("zraft") for found in re.finditer(_COMMAND, own)]
        for start, end in reversed([*zip(starts, [*starts[1:], None], strict=False)]):
            command = own[start:end]
            program = "zraft"
            if self._needs_name(command, is_elsewhere=is_elsewhere or names_host):
                program += f" -C {self.cluster}"
            is_harmful = re.match(HARMFUL, re.sub(r" -C \S+", "", command))
            if self.home and is_harmful and not is_elsewhere and "ZRAFT_HOME=" not in own:
                program = f"ZRAFT_HOME={quoted(self.home)} {program}"
            advice = advice[:start] + program + advice[start + len("zraft") :]
        return f"on {self.host}: {advice}" if names_host else advice

    def _needs_name(self, command: str, *, is_elsewhere: bool) -> bool:
        if " -C " in command or (is_elsewhere and self.cluster == ACCESS_FILE_CLUSTER):
            return False
        if not self.is_selected:
            return True
        # ZRAFT_CLUSTER may be set for one command only, or only on this machine.
        is_risky = is_elsewhere or re.match(HARMFUL, command) is not None
        return is_risky and self.cluster != DEFAULT_CLUSTER

    def complete_quoted(self, text: str) -> str:
        """Complete the advice of another process's error, which is quoted in a text."""
        return re.sub(r"(?m)(?<=^try: ).*", lambda line: self.complete(line[0]), text)

    def complete_error(self, error: ZraftError) -> None:
        """Complete the advice of an error, and of those that it quotes."""
        error.why = self.complete_quoted(error.why)
        error.try_ = tuple(map(self.complete, error.try_))
