# Runs the commands of README.md, and a local cluster, on a Mac with Apple silicon.
name: macOS

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  first-steps:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: cargo build --locked
      - run: tests/first-steps
        timeout-minutes: 10
