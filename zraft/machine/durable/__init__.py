"""Durable machines: state that stays on disk, and is not rebuilt at a start (ADR 38).

contract      the public API: `DurableMachine`
runner        `DurableRunner`: runs one, and replays its journal after a start
versioned     the same for a replicated class, which has versions
runners       `DurableRunners`: all those of a replica
journal       the codec of the journal of results
directories   where the machines' files are, and temporary directories for tools
"""
