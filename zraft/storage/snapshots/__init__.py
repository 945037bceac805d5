"""Snapshots on disk.

files   The steps of snapshots on disk: names in their directory, and a file that grows.
format  A snapshot file as bytes: how it is written, and how it is checked while it is read.
reader  Read the snapshots on disk piece by piece, and check them while reading.
store   The snapshots of one member: files that are either complete or not there.
"""
