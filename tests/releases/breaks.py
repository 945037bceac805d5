"""The list of breaks of the first promise: breaks.toml."""

import re
import tomllib
from pathlib import Path

BREAKS = tomllib.loads(Path(__file__).with_name("breaks.toml").read_text())


def unlisted(losses):
    """Return the losses that no break names."""
    patterns = [re.escape(one).replace(r"\*", ".*") for some in BREAKS.values() for one in some]
    return sorted(loss for loss in losses if not any(re.fullmatch(one, loss) for one in patterns))
