# Every check in its large dose, and the advisories about crates.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1-bookworm
      # The tests need Debian, root, namespaces and many open files.
      options: --privileged --init --ulimit nofile=65536:524288 --shm-size 1g
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The step "upgrade" builds the previous release from the history.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: tests/install full
      - run: ./verify full
        env:
          # A fresh machine builds everything once, so state for the next build would only fill its disk.
          CARGO_INCREMENTAL: "0"
