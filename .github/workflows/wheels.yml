# actionlint checks this file. It has not run on a forge.
name: Wheels

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # Debian 12 with Rust. ./dev gets Python from conda-forge.
      image: rust:1.100-bookworm
      options: --init --shm-size 1g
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
      - run: ./dev wheel
      - run: ./dev arm
      - run: ./dev arm dist/flightmode-*_aarch64.whl
      - uses: actions/upload-artifact@v7
        with:
          name: wheels
          path: dist/*.whl
          if-no-files-found: error

  # Only this job may write, and it runs none of the code that was built.
  release:
    if: github.ref_type == 'tag'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: wheels
      - name: Check that the wheels have the tag's version
        run: ls "flightmode-${GITHUB_REF_NAME#v}-py3-none-any.whl"
      - name: Put all wheels into one draft, where provision finds them side by side
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*.whl
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
