# This workflow only builds the files of a release. A maintainer compares them with a local build, and publishes them.
name: Release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  release:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: ./.github/actions/run
        with: { command: make release }
      - uses: actions/upload-artifact@v4
        with: { name: dist, path: dist }
