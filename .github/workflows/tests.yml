# The quick tests on Linux and macOS for each change, and everything once a night.
name: Tests
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0  # tests/releases runs the earlier releases
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v7
        with:
          node-version-file: .node-version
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
  everything:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/run --all
          - scripts/long stories
          - scripts/long degraded
          - scripts/long degraded --seed $GITHUB_RUN_NUMBER
          - scripts/long campaign
          - scripts/long campaign --world +edits --seeds 0..500
          - scripts/zraft sim explore --long
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:  # .ci/run installs Debian's packages, and tests/hosts makes namespaces
      image: python:3.15-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: git config --system --add safe.directory '*'
      - run: apt-get update && apt-get install -y --no-install-recommends iproute2 systemd
      - uses: mamba-org/setup-micromamba@v2  # .ci/run installs Helm, Kubernetes and Node.js with it
      - run: ${{ matrix.command }}
