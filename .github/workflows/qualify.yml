# The suite takes longer than a job may. Each run starts with the tests whose committed results are the oldest.
name: Qualify
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  qualify:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: mamba-org/setup-micromamba@v2
        with: { micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none }
      - uses: ./.github/actions/run
        with: { command: make qualify MINUTES=240 }
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: qualify
          path: |
            test/qualify/results.tsv
            build/qualify
