name: Set up Deno and Node
description: Puts both runtimes on the PATH, where the tasks look for them.
inputs:
  deno:
    description: The version of Deno. Defaults to the one in .ci/run.
  node:
    description: The version of Node. Defaults to 24.
runs:
  using: composite
  steps:
    - uses: denoland/setup-deno@v2
      with:
        deno-version: ${{ inputs.deno || '2.9.6' }}
    - uses: actions/setup-node@v6
      with:
        node-version: ${{ inputs.node || '24' }}
