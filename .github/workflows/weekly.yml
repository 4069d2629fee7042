name: Weekly

on:
  schedule:
    - cron: 17 2 * * 6
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        suite: [unit, engines, linux, console, sdk, frameworks, cluster, sandboxes, vms, networks, storage, install, kubernetes, upgrade]
    uses: ./.github/workflows/run.yml
    with:
      name: ${{ matrix.suite }}
      command: make test-full SUITES=${{ matrix.suite }}

  checks:
    strategy:
      fail-fast: false
      matrix:
        target: [race, fuzz, vulncheck]
    uses: ./.github/workflows/run.yml
    with:
      name: ${{ matrix.target }}
      command: make test-setup ${{ matrix.target }}

  gvisor:
    uses: ./.github/workflows/run.yml
    with:
      name: newest-gvisor
      command: make test-setup try-gvisor GVISOR=go # the branch of gVisor that builds without Bazel

  frameworks:
    uses: ./.github/workflows/run.yml
    with:
      name: newest-frameworks
      command: make test-slow SUITES=frameworks PYTHON_PACKAGES=newest
