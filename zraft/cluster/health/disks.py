"""The errors of a write that are the disk's fault, and what each of them means."""

DISK_ERRORS = {
    "ENOSPC": "no space is left",
    "EDQUOT": "the user's quota is used up",
    "EROFS": "the file system is read-only",
    "EIO": "the device reports an I/O error",
    "EUCLEAN": "the file system is damaged",
    "ESTALE": "the network file system has lost the directory",
}
"""By name, because the numbers differ between systems. Other errors are not the disk's fault."""
