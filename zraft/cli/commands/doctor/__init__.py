"""`zraft doctor`: diagnosis and recovery.

diagnose   `zraft doctor`: check this machine, or compare the logs of a lost cluster
recovery   `--replay` and `--new-cluster`, which work on the best surviving log
"""
