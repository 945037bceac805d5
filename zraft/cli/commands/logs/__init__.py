"""`zraft logs`: the log lines of all processes of a cluster.

verbs    `logs tail` and `logs wait`
printer  log lines, with heartbeats folded
story    the rows of a plain `logs tail`
texts    the sentences of pre-votes and of messages
"""
