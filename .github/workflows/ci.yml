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
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the rolling-upgrade test starts the previous release from its commit
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: .ci/run

  wheels:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.11
            3.12
            3.13
            3.14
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
            3.11
            3.12
            3.13
            3.14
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
