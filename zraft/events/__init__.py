"""What a process logs about itself: the catalog of events, and the writer of the JSON logs.

__main__   `python -m zraft.events` prints docs/EVENTS.md.
catalog    The closed list of events: every name that can appear in a `log.jsonl` or a
           `trace.jsonl`.
core       Events of Raft itself: roles and elections, the log, membership, snapshots
           (`zraft.events.catalog`).
histogram  Count how often something took long, by limits, so that you can compare two moments.
spec       What an event is: its stream, its level, its fields, and its meaning
           (`zraft.events.catalog`).
writer     What a process writes about itself: two files of JSON lines, `log.jsonl` and
           `trace.jsonl`.
"""
