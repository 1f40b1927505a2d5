# actionlint checks this file. It has not run on a forge.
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
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      # Debian 12 with Rust. ./dev gets Python from conda-forge.
      image: rust:1.100-bookworm
      # The tests make namespaces and mounts, and wait until killed processes are gone.
      options: --privileged --init --shm-size 1g
    steps:
      - name: Install what the next two steps need
        run: apt-get update && apt-get install --yes --no-install-recommends bzip2 ca-certificates git
      - uses: actions/checkout@v7
        with:
          # The version needs the tags, and the tests of upgrades need the earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Own the checkout, because ./dev builds as its owner
        run: chown -R root:root . "$HOME"
      - run: .ci/run
