# actionlint checks this file. It has not run on a forge.
name: Weekly

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: weekly-${{ github.ref }}

jobs:
  shard:
    strategy:
      fail-fast: false
      matrix:
        number: [1, 2, 3, 4, 5, 6]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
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
      # It ends before the job's limit, so that the results so far are uploaded.
      - run: ./dev test --all --shard ${{ matrix.number }}/${{ strategy.job-total }}
        timeout-minutes: 340
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() }}
        with:
          name: shard-${{ matrix.number }}
          path: .flightmode/tests/${{ github.sha }}/*.jsonl
          include-hidden-files: true
          overwrite: true

  # This job merges the results of the shards, and runs each test that has none.
  verdict:
    needs: shard
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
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
      - uses: actions/download-artifact@v8
        with:
          pattern: shard-*
          merge-multiple: true
          path: .flightmode/tests/${{ github.sha }}
      - run: ./dev test --all
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() }}
        with:
          name: verdict
          path: .flightmode/tests/${{ github.sha }}/*.txt
          include-hidden-files: true
          overwrite: true
