# A tag such as v0.6.0 gives a draft of a release, with an archive, a Debian package, an image and an SBOM for
# each architecture. A maintainer publishes the draft.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1-bookworm
      # The tests need Debian, root, namespaces and many open files.
      options: --privileged --init --ulimit nofile=65536:524288 --shm-size 1g
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The version of the files counts the commits.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: .ci/release build "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/packages
          if-no-files-found: error
          retention-days: 7

  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: target/packages
      - run: .ci/release draft "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
