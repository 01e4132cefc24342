# Run the tests on every push. A tag such as v0.2.0 also publishes a release to PyPI with trusted publishing, so no
# token is stored: the PyPI project must list this repository, this workflow file and the `pypi` environment.
name: ci

on:
  push:
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 60 # only against hangs, so that a slow runner still passes
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the upgrade test starts an earlier build from its commit
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v2 # .ci/run installs Redis, Valkey and Pythons with it
      - name: Allow user namespaces, in which a test mounts a small disk
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run

  # Neither of the next two jobs has run yet. Once one passes, update docs/reference/platforms.md and the pages that link to it,
  # and add it to what `publish` needs.
  macos:
    runs-on: macos-latest
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: pip install --constraint constraints.txt pip
      - run: pip install --constraint constraints.txt . --group test
      - run: pytest tests/portability/scenarios.py tests/portability/test_poller.py tests/cluster/testing
      - run: pyredis-cluster verify --duration 20 --seed 7 --output build/verify

  # The clients run on Windows itself, against a cluster in WSL.
  windows-client:
    runs-on: windows-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: pip install --constraint constraints.txt . pytest
      - uses: Vampire/setup-wsl@v6
        with:
          distribution: Ubuntu-24.04
          additional-packages: pipx
      - name: Start a cluster in WSL
        shell: wsl-bash {0}
        run: |
          pipx run uv venv --seed ~/venv # Ubuntu's own Python is too old
          ~/venv/bin/pip install --constraint constraints.txt .
          ~/venv/bin/pyredis-cluster create --dir ~/cluster
      - name: Use it from Windows
        shell: bash
        run: |
          # WSL shuts down when no command is running in it.
          wsl --exec sleep 300 >/dev/null 2>&1 &
          wsl --exec sh -c '~/venv/bin/pyredis-cluster start --dir ~/cluster'
          python tests/client/portable_program.py redis://127.0.0.1:7000

  wheels:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.14
            3.15
      - run: make release
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: dist

  # The aarch64 wheels are cross-compiled on x86-64. Test them on real hardware.
  arm64:
    needs: wheels
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.14
            3.15
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist
      - run: make release STEP=check

  publish:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: [test, wheels, arm64]
    runs-on: ubuntu-latest
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist
      - name: The tag names the version that was built
        run: test -e "dist/pyredis_cluster-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: pypa/gh-action-pypi-publish@release/v1
