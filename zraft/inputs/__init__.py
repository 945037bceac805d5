"""Parsing and quoting of user input, with clear errors for what is invalid.

files         reading user-supplied files: encodings, line ends, pipes, size limits
certificates  reading X.509 certificates
units         parsing sizes, durations, counts and percentages
times         parsing points in time
text          escaping user text for terminals and shells
settings      which settings version 0.4.3 knows
"""
