"""Scripts of the bare core, with their output."""

from zraft.testing.rafttest.interaction import Block, Interaction, parse_script


def rewritten(text: str) -> str:
    """Run a script; return it with its current output."""
    interaction = Interaction()
    parts: list[str] = []
    for block in parse_script(text):
        output = [line for command in block.commands for line in interaction.run(command)]
        parts.append(Block(block.comments, block.commands, output or ["ok"]).text())
    return "\n\n".join(parts) + "\n"
