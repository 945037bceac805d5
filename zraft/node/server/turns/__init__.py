"""The leader's queues of the writers of SQLite databases. docs/internals/design.md has the rules.

queues  takes the requests, follows the store, and begins anew with each leadership
queue   one database: who gets the turn, and when the leader's key is put or deleted
"""
