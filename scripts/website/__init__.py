"""Builds the site with MkDocs. `mkdocs.yml` has its settings.

__main__    `scripts/site`: the pages and the playground in one directory
playground  `scripts/playground`: the core in a browser; `pyodide/` pins its Python
hooks       what MkDocs calls
pages       the Markdown files of the repository, their links and their order
dialect     their lists and tables, as MkDocs needs them
definitions their links to single functions and classes
api         the reference of the Python API
docstrings  what that reference takes from the source, besides docstrings
commands    the reference of the command line
settings    the reference of the settings
search      the order of search results
"""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
