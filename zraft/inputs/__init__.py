"""What people give to zraft, read as they mean it or refused in words.

files     the one reader of files: encodings, line ends, pipes, limits
units     sizes, durations, counts and percentages
text      users' text in messages and in suggested commands
"""
