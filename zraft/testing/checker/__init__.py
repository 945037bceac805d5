"""Checking histories: linearizability, and the guarantees of the store and its recipes.

counterexample   Turn "there is no order" into something a person can check: which operation,
                 and which others.
edn              Reads EDN, the notation of Jepsen's histories (https://github.com/edn-
                 format/edn), as a stream.
formats          Reads a history in any format that we know. Its first characters tell which one
                 it is.
history          Histories: what clients asked, when, and what answer they got. One JSON object
                 per line.
jepsen           Turns the events of a Jepsen history into operations of `history`.
jepsen_events    The events of a Jepsen history, from EDN, from JSON lines or from the lines of
                 a log.
linearizability  The judge: is there an order of the operations that explains every answer the
                 clients got?
log_order        A second check, in linear time: does the order of the log explain what the
                 clients saw?
problem          Prepare one key's history for the search: what must be placed, what may be, and
                 by when.
recipes          Do locks and queues keep their promises?
search           Search for an order that explains one key's history: Wing and Gong's algorithm,
                 with Lowe's memo.
store            The judge of the store: do transactions, watches and leases keep what they
                 promise?
store_history    Histories of the store: transactions over several keys, watches, leases, locks
                 and queues.
store_model      What the store has to do with a transaction: a model of a page, to judge the
                 real one by.
values           What operations do to one key, with small numbers instead of values.
violation        What the judges of the store, of locks and of queues say about a history that
                 cannot be.
watches          Did each watcher hear every change once, in order, and all of a revision
                 together?
"""
