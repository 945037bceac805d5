"""Parsing of user input, with clear errors for what is invalid.

files         reading user-supplied files: encodings, line ends, pipes, size limits
certificates  reading X.509 certificates
units         parsing sizes, durations, counts and percentages
times         parsing points in time
settings      which settings are paths or lists, and the format of `cluster.toml` that each needs
"""
