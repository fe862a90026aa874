name: Check

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: check-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1-bookworm
      # The tests need Debian, root, namespaces and many open files.
      options: --privileged --init --ulimit nofile=65536:524288 --shm-size 1g
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # tests/areas.py reads the last day of commits.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: .ci/run
