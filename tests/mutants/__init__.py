"""Mutation testing, for `scripts/long mutants`.

__main__    the command line, and the report
mutations   the mutants of a source file, and a seeded draw among them
probes      which tests reach a statement
workspace   a temporary copy of the checkout, and the runs of pytest in it
plugin      the part that runs inside pytest
progress    the file that makes a run resumable
"""
