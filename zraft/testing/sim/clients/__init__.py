"""Simulated clients. Each runs the production `ClientCore`.

kv            Simulated clients: production `ClientCore`s over simulated connections, always
              busy.
lock          A simulated client whose processes compete for one lock, in the steps that
              `client.lock` takes.
session_use   What a simulated client does with its session besides writing.
shell         The shell of a simulated client around a production `ClientCore`: connections,
              frames, timers.
store         A simulated client that uses the store: transactions, the past, leases,
              compactions and watches.
user_calls    Random requests for a user's state machine.
user_machine  A simulated client of a user's state machine: random requests, the writes in a
              session.
"""
