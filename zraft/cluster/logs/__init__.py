"""Reading, merging and searching the JSON logs of a cluster's processes.

blocks         Reads logs of any length in bounded memory, in two passes.
files          Reads the log files of a cluster while its processes write them.
heartbeats     Tells heartbeats and their responses from messages that carry entries, in merged
               log lines.
merge          Merges the log lines of many processes: by time, but never a receive before its
               send.
remote         Reads the log files of another host, through its supervisor, while its processes
               write them.
request_trace  One request on its way through all nodes, told by their merged log lines.
search         Finds the last log lines that pass some filters, without reading more than it
               takes.
streams        A log file and its rotated predecessors as one stream, read in blocks of whole
               lines.
where          `--where EXPR`: a condition on the fields of a line, written as in Python.
"""
