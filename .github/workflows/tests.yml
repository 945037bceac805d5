# The quick tests on Linux and macOS. .ci/run has more.
name: Tests
on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
        python: ["3.11", "3.15"]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0  # tests/releases runs the earlier releases
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - name: The main tests, without Linux's own calls
        if: runner.os == 'Linux'
        run: scripts/test-portable
      - name: The main tests
        if: runner.os == 'macOS'
        run: scripts/test --all -m portable
      # With CI=true, a test would fail instead of being skipped if the runner lacks what it needs.
      - name: All quick tests
        if: ${{ !cancelled() }}
        run: CI=1 scripts/test
  versions:
    strategy:
      fail-fast: false
      matrix:
        include:  # as in scripts/test-versions
          - {end: newest, python: "3.15"}
          - {end: oldest, python: "3.11"}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - run: sudo apt-get update && sudo apt-get install --no-install-recommends etcd-client
      - name: The README and a sample of the tests, with the ${{ matrix.end }} Python and libraries
        run: CI=1 scripts/test-versions ${{ matrix.end }}
