# RELEASING.md describes the procedure and the setup of the registries.
#
# Any job of a run can replace an artifact, but not the outputs of another job.
# So the jobs that build pass on digests, and the jobs that publish check them.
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
    outputs:
      digests: ${{ steps.digests.outputs.digests }}
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Check the tag against the version, changelog and golden files
        run: |
          mkdir -p dist/release
          deno task -q release:check "$GITHUB_REF_NAME" > dist/release/notes.md
      - run: deno task build:npm dist/release
      - id: digests
        working-directory: dist/release
        run: |
          digests=$(sha256sum --binary -- *)
          printf 'digests<<END\n%s\nEND\n' "$digests" >> "$GITHUB_OUTPUT"
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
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
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # JSR takes the sources of the checked-out commit, so no artifact is
      # involved. Deno skips versions that are already published.
      # Later versions of Deno first download a tool that a registry may lack.
      - run: npx -y deno@2.9.6 publish

  npm:
    needs: [package, ci, executables]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      id-token: write
    steps:
      # Trusted publishing needs npm 11.5.1 or later, which comes with Node 26.
      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: "26"
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: package
      - name: Check that the files are exactly those that were built
        run: diff <(sha256sum --binary -- * | sort) <(sort <<< "$DIGESTS" | grep .)
        env:
          DIGESTS: ${{ needs.package.outputs.digests }}
      - name: Publish the version unless it is on npm already
        run: |
          version=${GITHUB_REF_NAME#v}
          if [ -z "$(npm view --silent "@balsa/raft@$version" version)" ]; then
            npm publish "./balsa-raft-$version.tgz" --access public --provenance
          fi

  github:
    needs: [package, executables, jsr, npm]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          pattern: "{package,executable-*}"
          merge-multiple: true
      - name: Check that the files are exactly those that were built
        run: diff <(sha256sum --binary -- * | sort) <(sort <<< "$DIGESTS" | grep .)
        env:
          DIGESTS: |
            ${{ needs.package.outputs.digests }}
            ${{ needs.executables.outputs.digests }}
      - run: sha256sum balsa-* > SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md balsa-* SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
