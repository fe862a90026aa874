name: Prepare
description: Adds to the image rust:1-bookworm what tests/install needs and cannot install.
runs:
  using: composite
  steps:
    # The clone belongs to the runner's user, and Git refuses that of another user.
    - run: chown -R root:root .
      shell: bash
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    - run: .github/actions/prepare/toolchains.sh /opt/toolchains >>"$GITHUB_PATH"
      shell: bash
