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
          - { platform: linux-x64, runner: ubuntu-24.04, file: kv }
          - { platform: linux-arm64, runner: ubuntu-24.04-arm, file: kv }
          - { platform: macos-arm64, runner: macos-15, file: kv }
          - { platform: windows-x64, runner: windows-2025, file: kv.exe }
    defaults:
      run:
        shell: bash
    env:
      FILE: ${{ matrix.file }}
      ARCHIVE: balsa-kv-${{ matrix.platform }}.tar.gz
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Build and test the executable
        run: deno test -A tests/e2e/package/executable_test.ts
      # An archive preserves the permission to execute the file.
      - run: tar -czf "$ARCHIVE" LICENSE -C dist "$FILE"
      - uses: actions/upload-artifact@v6
        with:
          name: executable-${{ matrix.platform }}
          path: ${{ env.ARCHIVE }}
          if-no-files-found: error
