name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  full:
    name: All checks on the pinned runtimes
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
          # The history shows whether a golden file has changed.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - name: Allow the network namespaces that partitions need
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: logs
          path: dist/logs

  runtimes:
    runs-on: ${{ matrix.os || 'ubuntu-24.04' }}
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        # The pinned Deno and Bun are also the oldest supported ones.
        include:
          - { task: test, deno: latest }
          - { task: test, os: macos-15 }
          - { task: test, os: windows-2025 }
          - { task: "test:integration", deno: latest }
          - { task: "verify bun:tests", bun: latest }
          - { task: "verify node:tests", node: 26.6.0 }
          - { task: "verify node:tests", node: latest }
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          deno: ${{ matrix.deno }}
          node: ${{ matrix.node }}
      - if: matrix.bun
        id: bun
        uses: oven-sh/setup-bun@0c5077e51419868618aeaa5fe8019c62421857d6 # v2.2.0
        with:
          bun-version: ${{ matrix.bun }}
      # A few integration tests need root, so the job above skips them.
      - run: ${{ matrix.task != 'test' && 'sudo -E env "PATH=$PATH"' || '' }} deno task ${{ matrix.task }}
        env:
          # Without this variable, the tests install their pinned version of Bun.
          TEST_BUN: ${{ steps.bun.outputs.bun-path }}
