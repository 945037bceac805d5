"""`zraft run`: run a command against a temporary cluster under faults.

run             the command
summary         the summary of `zraft run`
search_summary  the verdict of `zraft run --exhaustive`
"""
