# The site; `scripts/site` builds it. scripts/website/hooks.py adds the navigation and the reference.
site_name: zraft
site_description: Raft for Python, with one process per node
site_dir: build/mkdocs
use_directory_urls: false
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  /source/
  /tests/
hooks:
  - scripts/website/hooks.py
watch: [README.md, CHANGELOG.md, CONTRIBUTING.md, examples]

theme:
  name: material
  font: false  # or they would come from another host
  features:
    - navigation.tabs
    - navigation.indexes
    - navigation.prune
    - navigation.footer
    - content.code.copy
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Dark colours}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Light colours}
extra_css: [site.css]

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # as GitHub does

plugins:
  - search:
      # An underscore does not separate words, so "add_node" finds the method, and "add node" the guide.
      # The filler words of a question do: each word of a query is a prefix, so "a" would match any page.
      separator: '(?:[\s\-.,:;?()\[\]"/=]|\b(?:[Aa]n?|and|[Aa]re|be|[Cc]an|[Dd]o|[Dd]oes|for|from|[Hh]ow|[Ii]|[Ii][fnst]|my|o[fnr]|[Ss]hould|[Tt]he|there|to|[Ww]h(?:at|en|ere|ich|o|y)|with)\b)+'
      fields:
        title: {boost: 10}  # with the default of 1000, one word in a heading beats all words in a text
  - mkdocstrings:
      handlers:
        python:
          options:
            extensions: [scripts/website/docstrings.py]
            filters:  # without what only connects a client with its recipes
              - "!^_"
              - "!^(core|run_in_background|run_until|make_event|key_suffix)$"
            inherited_members: true
            members_order: source
            show_if_no_docstring: true
            show_root_heading: true
            show_source: false
            separate_signature: true
            show_signature_annotations: true
            signature_crossrefs: true
            line_length: 90
            docstring_section_style: list
