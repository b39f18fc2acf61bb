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
    name: ${{ matrix.command }}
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
        command: [run lint, run test system interop demo search, full explore ring, full monitoring pools, full package platforms]
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/${{ matrix.command }}

  semver:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          # The check builds the last release from its commit.
          fetch-depth: 0
      - run: .ci/full semver

  library:
    name: library on ${{ matrix.system }}
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    steps:
      # Tests compare the documents with the code, line by line.
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v4
      - name: All tests, then the slow ones
        shell: bash
        run: |
          tests=(cargo test --workspace --exclude memberlist-{bench,simulator,search} --no-fail-fast)
          "${tests[@]}" | tee "$RUNNER_TEMP/tests"
          sed -n 's/^test \(.*\) \.\.\. ignored, slow$/\1/p' "$RUNNER_TEMP/tests" |
            xargs "${tests[@]}" --tests -- --ignored --exact
          # Each system has its own limit for an `Instant`.
          "${tests[@]}" --test extremes -- --ignored long_
