"""Takes the commands out of a problem's advice."""

import re

from zraft.advice import Advisor

_COMMAND = re.compile(
    r"(?:on ([\d.]+): )?zraft ((?:'[^']*'|,\S|[^;,`])+?)(?= shows| with the|[;`]|, |$)"
)


def commands_in(advice):
    """Return the host, if it names one, and the words after `zraft` of each command."""
    return _COMMAND.findall(advice)


def steps_in(error):
    """Return the words after `zraft` of each command that a printed error says to try."""
    return re.findall(r"zraft (.+?)(?= && |$)", error.partition("try:")[2], re.MULTILINE)


def rendered(advice, cluster=""):
    """Return advice as the user reads it, if it is about this cluster."""
    return Advisor(cluster).render(advice)
