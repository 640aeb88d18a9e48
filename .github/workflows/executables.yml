name: Executables

on:
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    name: ${{ matrix.platform }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: linux-x64, runner: ubuntu-24.04, suffix: "" }
          - { platform: linux-arm64, runner: ubuntu-24.04-arm, suffix: "" }
          - { platform: macos-arm64, runner: macos-15, suffix: "" }
          - { platform: windows-x64, runner: windows-2025, suffix: .exe }
    defaults:
      run:
        shell: bash
    env:
      PLATFORM: ${{ matrix.platform }}
      SUFFIX: ${{ matrix.suffix }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Build and test the key-value example
        run: deno test -A tests/e2e/package/executable_test.ts
      - name: Build and test the etcd server
        run: deno test -A contrib/etcd/tests/verify/executable_test.ts
      # An archive preserves the permission to execute its files.
      - run: |
          tar -czf "balsa-kv-$PLATFORM.tar.gz" LICENSE -C dist "kv$SUFFIX"
          tar -czf "balsa-etcd-$PLATFORM.tar.gz" LICENSE -C dist "balsa-etcd$SUFFIX" "balsa$SUFFIX"
      - uses: actions/upload-artifact@v6
        with:
          name: executable-${{ matrix.platform }}
          path: balsa-*.tar.gz
          if-no-files-found: error
