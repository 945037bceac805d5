"""Benchmarks of `zraft.sqlite`.

speed       `bench sqlite`: single reads and commits
loads       what its databases have to do
pages       `bench sqlite-pages`: whole pages of Django and SQLAlchemy
sites       its processes, one for each contender
shop/       the application that they run
size        `bench sqlite-size`: time and memory, for large databases
large       `bench sqlite-large`: scans and lookups in a large database, beside a local file
mailbox     its database and statements
statements  the process that runs them
servers     dqlite, PostgreSQL, a file and another release
timing      the time of a call, and the ratio of two contenders
"""
