"""Replicated state machines: the contract, the replica around it, and the two built-in machines.

base              the contract: `StateMachine`, `Ctx`, `CommandError`
replica           `Replica`: applies entries to a machine, and answers queries
state             what a replica holds: the machine, its tables, its level and its digest
sections          the parts of a snapshot of that state
batches           what a machine offers so that many commands are applied at once
apply             calls into a machine, which turn its exceptions into results
explanations      what a caller learns about an exception, beyond the replicated result
failures          keeps memory addresses and the failures of one host out of results
limits            stack and CPU limits for a user's code
interruptions interrupts a query only where its code expects an exception
inner_iterations  the hook through which a long call lets its node take an iteration
snapshot_checks   finds state that a user's `snapshot` and `restore` would lose
levels            levels of the replicated state, for rolling upgrades
holds             the hold of a deploy, in the log and in snapshots
sessions          the table of client sessions, for exactly-once commands
session_ops       the codec of SESSION entries
authorized_keys   the table of authorized keys and invitations
digests           the digests after recent entries
hashing           the constants of all digests
build             the code and the environment that decide what a user's commands compute
own_modules       which modules are the user's own
load              imports a machine by its name
lazy_imports      completes the lazy imports of a user's classes
locate            finds the importable name of a machine's class
object_settings   names and loads the classes beside the store
table             a dict that grows without long pauses
kv/               the key-value store
rights/           users, roles, and their rights on key ranges
objects/          replicated Python classes
durable/          machines whose state stays on disk
database/         replicated classes whose state is SQLite
"""
