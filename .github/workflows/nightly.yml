name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        include:
          - { task: sim --workers 4, count: 20000 }
          - { task: sim --workers 4 --machine kv, count: 500 }
          - { task: sim --workers 4 --scenario sqlite, count: 500 }
          - { task: operator, count: 50 }
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # Each run gets its own range of seeds, and a re-run repeats that range.
      - run: |
          first=$((GITHUB_RUN_NUMBER * 100000))
          last=$((first + ${{ matrix.count }} - 1))
          deno task ${{ matrix.task }} --seeds "$first..$last"
      - if: failure() && matrix.task == 'operator'
        uses: actions/upload-artifact@v6
        with:
          name: operator
          path: dist/operator

  crashes:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: deno task crash --seed "$((GITHUB_RUN_NUMBER * 100000))" --states 200000

  mutants:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: deno task mutants --workers 4

  executables:
    uses: ./.github/workflows/executables.yml
