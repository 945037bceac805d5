"""`zraft sim`: the deterministic simulator and the explorer.

verbs    the commands
explore  the explorer's part: search, report, play a counterexample
options  what both share: `--break`, and the name of a counterexample's file
"""
