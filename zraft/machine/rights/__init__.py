"""Users, roles and their rights on key ranges, from level 7 on (ADR 36).

ranges     a right, and the sum of a user's rights
needs      what a command or query reads and writes
messages   the changes and queries of the table, and their answers
refusals   the replicated texts of refusals
table      the table of users and roles
words      users, requests and missing rights in words, for events and notes
guard      decides whether a user may make a request
"""
