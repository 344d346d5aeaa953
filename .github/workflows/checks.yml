# The short checks of a pull request. `.ci/run` runs the whole suite, which takes about 45 minutes on two cores.
name: Checks

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  dev:
    name: ./dev ${{ matrix.command }}
    runs-on: ubuntu-latest
    # ./dev installs Debian's packages. The version is fixed, because each Rust release brings new lints.
    container:
      image: rust:1.100-bookworm
      options: --init --shm-size=1g
    strategy:
      fail-fast: false
      matrix:
        command: [check, test]
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Let Git use a checkout that belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: ./dev ${{ matrix.command }}
      - name: Keep the logs
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.command }}
          path: target/dev/*.log
          if-no-files-found: ignore
