name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - id: list
        shell: bash
        run: |
          names=$(deno task -q verify --list | jq -cnR '[inputs | split(" ")[0]]')
          echo "names=$names" >> "$GITHUB_OUTPUT"

  verify:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.step == 'soak' && 90 || 40 }}
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.names) }}
        exclude: [{ step: "windows:main" }, { step: "windows:node" }]
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
          # Some tests run the code of earlier commits.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - name: Install what tests/support/requires.ts asks for
        run: |
          sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
          sudo apt-get update
          sudo apt-get install -y nginx vde-switch vde-wirefilter python3-etcd3 python3-etcd3gw
      - if: matrix.step == 'etcd'
        run: |
          curl -fsSL https://github.com/etcd-io/etcd/releases/download/v3.5.30/etcd-v3.5.30-linux-amd64.tar.gz | tar xz -C /tmp
          echo /tmp/etcd-v3.5.30-linux-amd64 >> "$GITHUB_PATH"
      - if: matrix.step == 'h2spec'
        run: |
          mkdir -p /tmp/h2spec
          curl -fsSL https://github.com/summerwind/h2spec/releases/download/v2.6.0/h2spec_linux_amd64.tar.gz | tar xz -C /tmp/h2spec
          echo /tmp/h2spec >> "$GITHUB_PATH"
      - if: matrix.step == 'kubernetes'
        run: |
          "$CONDA/bin/conda" create -yp /tmp/kubernetes --override-channels -c conda-forge kubernetes-server=1.34
          echo /tmp/kubernetes/bin >> "$GITHUB_PATH"
      # In a user namespace, root loses its access to the files of other users.
      - run: chmod o+x "$HOME"
      # A few tests mount disks, change the owners of files, or limit memory. With
      # cgroup v2, only the root cgroup can have both processes and limited children.
      - run: |
          echo $$ | sudo tee /sys/fs/cgroup/cgroup.procs
          sudo env "PATH=$PATH" deno task verify ${{ matrix.step }}
      - if: failure()
        run: sudo chown -R "$USER" dist
      - if: failure()
        uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: logs-${{ strategy.job-index }}
          path: |
            dist/logs
            dist/soak
            dist/kubernetes

  # Ubuntu 24.04 has only Wine 9.
  windows:
    runs-on: ubuntu-24.04
    container: debian:13
    timeout-minutes: 40
    steps:
      - run: |
          apt-get update
          apt-get install -y --no-install-recommends ca-certificates curl git unzip wine wine64
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Download Node for Windows
        working-directory: /tmp
        run: |
          release=https://nodejs.org/dist/$(node --version)
          curl -fsSL --create-dirs -o win-x64/node.exe "$release/win-x64/node.exe"
          curl -fsSL "$release/SHASUMS256.txt" | sha256sum --check --ignore-missing
      - run: deno task verify windows
        env:
          TEST_NODE_WINDOWS: /tmp/win-x64/node.exe
      - if: failure()
        uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: logs-windows
          path: dist/logs

  executables:
    uses: ./.github/workflows/executables.yml
