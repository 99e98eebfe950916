# Runs the stages of `.ci/run` side by side for each change.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    strategy:
      matrix:
        stage: [lint, readme, engines]
    # The tasks take their tools from Debian. The tests create namespaces and cgroups and run Docker daemons, whose
    # storage cannot lie on the container's own overlay file system.
    container:
      # This is `rust-version`. A newer compiler brings new lints, which would fail an unrelated change.
      image: rust:1.100-bookworm
      options: --privileged --cgroupns=host --volume /tmp --volume /lib/modules:/lib/modules:ro
    steps:
      - uses: actions/checkout@v4
        with:
          # The last release is built from its commit.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup component add clippy rustfmt
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y kmod && modprobe br_netfilter
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.stage }}
          cache-directories: ~/.cache/weft
      - run: .ci/run ${{ matrix.stage }}
