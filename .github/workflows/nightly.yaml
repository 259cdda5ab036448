# This workflow passes actionlint, but has never run.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-24.04
    # A hosted job may take six hours, so each long part has its own.
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        command:
          - bash .ci/run
          - make nightly PARTS=sim
          - make nightly PARTS=model
          - make nightly PARTS="advisories fuzz"
    # The scripts install Debian's packages, and the tests need root for namespaces and loop devices.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev --volume /var/lib/containers
    env:
      CI_BUDGET_MINUTES: "300"
      # These settings save disk space.
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: "false"
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - uses: taiki-e/install-action@v2
        with:
          tool: nextest
      - run: |
          git config --global --add safe.directory "$PWD"
          apt-get update
          apt-get install --yes --no-install-recommends python3-pip python3-venv iproute2 nftables
      - run: ${{ matrix.command }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-findings
          path: target/fuzz/corpus/*-*
          if-no-files-found: ignore
