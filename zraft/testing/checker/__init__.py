"""History checkers: linearizability, and the guarantees of the store and its recipes.

history          the format of single-key histories
linearizability  the linearizability checker
log_order        its fast path: validates the order of the log in linear time
values           numbers the values and the effects of operations on one key
problem          prepares one key's history for the search
search           Wing and Gong's search, with Lowe's memoization
counterexample   shrinks and explains a violation
store_history    the format of store histories: transactions, watches, leases, locks, queues
store            the checker for store histories
store_model      its reference model of transactions
watches          its checks of watch events
recipes          its checks of locks and queues
violation        the violations that it reports
formats          detects a history's format and reads it
jepsen           converts Jepsen events to operations
jepsen_events    parses Jepsen events from EDN, JSON lines or log lines
edn              a streaming EDN parser
"""
