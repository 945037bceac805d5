"""`zraft run`: run a command against a temporary cluster under faults.

run    the command
child  the wait for the user's command, with signals and faults
"""
