# RELEASING.md describes the procedure and the setup of the registries.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency: release

jobs:
  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Check the tag against the version, changelog and golden files
        run: |
          mkdir -p dist/release
          deno task -q release:check "$GITHUB_REF_NAME" > dist/release/notes.md
      - run: deno task build:npm dist/release
      - uses: actions/upload-artifact@v6
        with:
          name: package
          path: dist/release

  ci:
    needs: package
    uses: ./.github/workflows/ci.yml

  executables:
    needs: package
    uses: ./.github/workflows/executables.yml

  jsr:
    needs: [ci, executables]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      contents: read
      id-token: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # Deno skips versions that are already published.
      - run: deno publish

  npm:
    needs: [ci, executables]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      id-token: write
    steps:
      # Trusted publishing needs npm 11.5.1 or later, which comes with Node 24.
      - uses: actions/setup-node@v6
        with:
          node-version: "24"
      - uses: actions/download-artifact@v7
        with:
          name: package
      - name: Publish the version unless it is on npm already
        run: |
          version=${GITHUB_REF_NAME#v}
          if [ -z "$(npm view --silent "@balsa/raft@$version" version)" ]; then
            npm publish "./balsa-raft-$version.tgz" --access public --provenance
          fi

  github:
    needs: [jsr, npm]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: "{package,executable-*}"
          merge-multiple: true
      - run: sha256sum balsa-* > SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md balsa-* SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
