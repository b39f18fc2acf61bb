name: Long checks

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  stages:
    name: ${{ matrix.stages }}
    runs-on: ubuntu-latest
    timeout-minutes: 300
    # The stages install Debian's packages, and create network namespaces as root.
    container:
      image: rust:1-bookworm
      options: --privileged --init --sysctl net.ipv6.conf.all.disable_ipv6=0
    strategy:
      fail-fast: false
      matrix:
        stages: [transports busy soak day, simulate, search keys, examples macos windows, serf peers exporters, fuzz, coverage, latest, upgrade, arm, i686, wine]
    steps:
      - uses: actions/checkout@v4
        with:
          # `upgrade` builds the last release from its commit.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/full ${{ matrix.stages }}
