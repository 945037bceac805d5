"""Reading, merging and searching the JSON logs of a cluster's processes.

streams         a log file and its rotated predecessors, read in blocks of whole lines
files           opening and following the log files of this host
remote          the same for another host, through its supervisor
service         copying a host's main events to stderr
merge           ordering lines by time, with each send before its receive
blocks          reading logs of any length in bounded memory, in two passes
where           the `--where` expression language
search          finding the last lines that pass filters
follow          waiting for new lines, and having the nodes trace meanwhile
story           choosing and folding the lines of a plain `logs tail`
story_tail      finding the end of that story, in which routine hides no failure
heartbeats      recognizing heartbeats and their responses
request_search  finding the lines about one request
request_trace   reconstructing the path of one request
"""
