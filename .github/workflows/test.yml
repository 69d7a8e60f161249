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
      image: rust:1.100.1-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          # ci/upgrade builds an earlier revision.
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with: { python-version-file: .python-version }
      - uses: actions/setup-go@v6
        with: { go-version: "1.27", cache: false }
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: "25" }
      - uses: stCarolas/setup-maven@v5
        with: { maven-version: 3.10.3 }
      - uses: actions/setup-node@v6
        with: { node-version: "26" }
      - uses: mamba-org/setup-micromamba@v2
      - name: Use GCC 16 with Debian's libraries
        run: |
          micromamba create -q -y -p /opt/gcc -c conda-forge gcc=16 gxx=16
          for compiler in cc c++; do
            printf '#!/bin/sh\nexec /opt/gcc/bin/x86_64-conda-linux-gnu-%s --sysroot=/ "$@"\n' "$compiler" |
              install /dev/stdin "/usr/local/bin/$compiler"
          done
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
