"""Structured logging: the catalog of events, and the writer of the JSON log files.

spec       `EventSpec`, the definition of one event
catalog    every event that can appear in `log.jsonl` or `trace.jsonl`
core       the catalog's entries for Raft itself
writer     `Telemetry`, which buffers and rate-limits the lines of the two files
files      appends to those files, rotates them, and replaces deleted ones
repeats    folds what a timer repeats
throttle   limits the lines of events that clients cause
preload    a quicker import of structlog, for zraft's own processes
histogram  cumulative counters of durations
__main__   `python -m zraft.events`, which prints docs/reference/events.md
"""
