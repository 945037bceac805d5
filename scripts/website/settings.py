"""The reference of the settings, from configs/default.toml. A test holds that file to the code."""

from scripts.website import ROOT
from scripts.website.commands import escaped


def page() -> str:
    """Return every key with its default, its variable, and the comment above it."""
    blocks = ["# All settings", "[Settings](operate/running.md#settings) shows how to set them."]
    section, comment = "", ""
    for line in (ROOT / "configs/default.toml").read_text("utf-8").splitlines():
        if line.startswith("#"):
            comment += line[1:]
            continue
        if line.startswith("["):
            section = line.strip("[]")
            blocks.append(f"## {section}")
        elif line:
            key, _, default = line.partition(" = ")
            variable = f"ZRAFT_{section}_{key}".upper()
            blocks += [f"### {section}.{key}", f"Default: `{default}` · Variable: `{variable}`"]
            blocks.append(escaped(comment))
        comment = ""
    return "\n\n".join(blocks)
