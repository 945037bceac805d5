"""`zraft doctor`: diagnosis and recovery.

diagnose  `zraft doctor`: check this machine and your clusters, and examine what is left of a
          lost one.
recovery  `zraft doctor DIR… --new-cluster NAME`: make a new cluster from what is left of a lost
          one.
replay    `zraft doctor DIR… --replay`: find the log entries that stop a state machine.
"""
