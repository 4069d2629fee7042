name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    uses: ./.github/workflows/run.yml
    with: {name: ci, command: .ci/run}

  slow:
    uses: ./.github/workflows/run.yml
    with: {name: slow, command: make test-slow SUITES='engines linux sdk frameworks vms install'}

  python:
    uses: ./.github/workflows/run.yml
    with: {name: newest-python, command: make test-python PYTHON_PACKAGES=newest}
