# Checks the dependencies for security advisories, which appear whether or not weft changes.
name: Advisories

on:
  schedule:
    - cron: "17 4 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: cargo install cargo-deny --locked --debug
      - run: cargo deny check advisories
