name: Prepare
description: Adds to the image rust:1-bookworm what tests/install needs and cannot install.
runs:
  using: composite
  steps:
    # The clone belongs to the runner's user, and Git refuses that of another user.
    - run: chown -R root:root .
      shell: bash
    # Playwright does not run on the Node.js 18 of Debian 12.
    - uses: actions/setup-node@v6
      with:
        node-version: 20
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
