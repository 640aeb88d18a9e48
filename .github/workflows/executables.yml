name: Executables

on:
  workflow_call:
    outputs:
      digests:
        description: The output of `sha256sum --binary` for all archives.
        value: |
          ${{ jobs.build.outputs.linux-x64 }}
          ${{ jobs.build.outputs.linux-arm64 }}
          ${{ jobs.build.outputs.macos-arm64 }}
          ${{ jobs.build.outputs.windows-x64 }}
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
    # The jobs of a matrix share their outputs, so each one sets its own.
    outputs:
      linux-x64: ${{ steps.digests.outputs.linux-x64 }}
      linux-arm64: ${{ steps.digests.outputs.linux-arm64 }}
      macos-arm64: ${{ steps.digests.outputs.macos-arm64 }}
      windows-x64: ${{ steps.digests.outputs.windows-x64 }}
    defaults:
      run:
        shell: bash
    env:
      PLATFORM: ${{ matrix.platform }}
      SUFFIX: ${{ matrix.suffix }}
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Build and test the key-value example
        run: deno test -A --no-check tests/e2e/package/executable_test.ts
      - name: Build and test the etcd server
        run: deno test -A --no-check contrib/etcd/tests/verify/executable_test.ts
      # An archive preserves the permission to execute its files.
      - run: |
          tar -czf "balsa-kv-$PLATFORM.tar.gz" LICENSE -C dist "kv$SUFFIX" kv.NOTICES.txt
          tar -czf "balsa-etcd-$PLATFORM.tar.gz" LICENSE -C dist "balsa-etcd$SUFFIX" "balsa$SUFFIX" balsa-etcd.NOTICES.txt balsa.NOTICES.txt
      # Unlike sha256sum, OpenSSL is on every platform.
      - id: digests
        run: |
          digests=$(openssl dgst -sha256 -r balsa-*.tar.gz | tr -d '\r')
          printf '%s<<END\n%s\nEND\n' "$PLATFORM" "$digests" >> "$GITHUB_OUTPUT"
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: executable-${{ matrix.platform }}
          path: balsa-*.tar.gz
          if-no-files-found: error
