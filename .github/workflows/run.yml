# Runs one command as root on Debian 12, whose packages the tests install.
name: Run

on:
  workflow_call:
    inputs:
      name: {type: string, required: true}
      command: {type: string, required: true}

permissions:
  contents: read

jobs:
  run:
    name: ${{ inputs.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: node:26-bookworm
      # The tests create namespaces, cgroups and loop devices, and mount overlays below /tmp.
      options: --privileged --cgroupns=host --init
      volumes: [/dev:/dev, /lib/modules:/lib/modules:ro, /tmp, /var/tmp]
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the build and the tests of upgrades need earlier releases
          persist-credentials: false
      - run: git config --system --add safe.directory '*' # the runner's user owns the checkout
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache-dependency-path: '**/go.sum'
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: bash -ec "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: ${{ inputs.name }}
          path: |
            bin/test-results
            bin/console-results
            internal/**/testdata/fuzz
