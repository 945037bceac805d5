"""The *sweep*: foreign code at every position of a call of `zraft.sqlite`.

A run has one *operation*, one *intruder* and one *position*. Its result must be one that `sqlite3`
could give if the intruder came just before or after the call. Or the intruder is refused.

stage        makes the runs, and judges them
positions    stops a call at a position
operations   the calls
intruders    what a finalizer, a signal handler, a hook or another thread does
"""
