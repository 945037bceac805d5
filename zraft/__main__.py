"""`python -m zraft` is the command `zraft`."""

import sys

from zraft.cli.main import main

if __name__ == "__main__":
    sys.exit(main())
