# Runs all tests that `.ci/run` leaves out, each night and for each release.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  nightly:
    runs-on: ubuntu-latest
    timeout-minutes: 360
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
          cache-directories: ~/.cache/weft
      - run: cargo xtask nightly
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failures
          path: |
            target/tmp/histories
            tests/fuzz/artifacts
