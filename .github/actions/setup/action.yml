name: Set up Deno and Node
description: Puts both runtimes on the PATH, where the tasks look for them.
inputs:
  deno:
    description: The version of Deno. Defaults to the one in .dvmrc.
  node:
    description: The version of Node. Defaults to 26.
runs:
  using: composite
  steps:
    - uses: denoland/setup-deno@667a34cdef165d8d2b2e98dde39547c9daac7282 # v2.0.4
      with:
        deno-version: ${{ inputs.deno }}
        deno-version-file: ${{ !inputs.deno && '.dvmrc' || '' }}
    - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
      with:
        node-version: ${{ inputs.node || '26' }}
