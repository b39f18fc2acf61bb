name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  stages:
    name: ${{ matrix.stages }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # The stages install Debian's packages, and create network namespaces as root.
    container:
      image: rust:1-bookworm
      options: --privileged --init --sysctl net.ipv6.conf.all.disable_ipv6=0
    strategy:
      fail-fast: false
      matrix:
        # The stages of one job share their builds.
        stages: [lint, test system interop demo, simulate, package platforms]
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run ${{ matrix.stages }}
