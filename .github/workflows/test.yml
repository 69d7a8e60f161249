# Runs ci/test for every change, and ci/test --full every night.
name: test
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 360 || 90 }}
    # The tests install Debian packages, and need loop devices, FUSE and network namespaces.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          # ci/upgrade builds an earlier revision.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$PWD"
      - if: github.event_name != 'schedule'
        run: ci/test
      - if: github.event_name == 'schedule'
        run: CORELOG_ADVISORIES=1 ci/test --full
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: target/ci
