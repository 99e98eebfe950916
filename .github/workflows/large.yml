# Simulates networks of hundreds of hosts, which takes too long for the nightly run.
name: Large networks

on:
  schedule:
    - cron: "41 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulation:
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        scenario: [production 500, scale 100 300]
    steps:
      - uses: actions/checkout@v4
      - name: Add swap, since 500 hosts take 21 GB
        run: |
          sudo fallocate -l 12G /mnt/more-swap
          sudo chmod 600 /mnt/more-swap
          sudo mkswap /mnt/more-swap
          sudo swapon /mnt/more-swap
      - run: cargo xtask sim --optimised ${{ matrix.scenario }}
