name: ci

on:
  push:
    branches: [main]
  pull_request:
  # A release waits for all of it.
  workflow_call:
  # New advisories and new releases of Postgres come without a commit.
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: always
  # The tests do not run as root here. Those that need it are counted as ignored.
  MATRIARCH_SKIP: cgroups,namespaces,volumes,systemd

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: [1, 2, 3]
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            target
          key: test-${{ runner.os }}-${{ hashFiles('Cargo.lock') }}
      - run: .ci/run --part ${{ matrix.part }}/3

  # A version that cannot be installed is named in a warning, and its test is counted as ignored.
  majors:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            target
          key: test-${{ runner.os }}-${{ hashFiles('Cargo.lock') }}
      - run: sudo apt-get install -y postgresql-common && sudo /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh -y
      - run: |
          for major in 13 14 15 16 17 18 19; do
            sudo apt-get install -y postgresql-$major && continue
            echo "::warning::Postgres $major could not be installed"
            MATRIARCH_SKIP+=,postgres-$major
          done
          echo "MATRIARCH_SKIP=$MATRIARCH_SKIP" >>"$GITHUB_ENV"
      - run: "cargo test-clusters -- majors:: failover_slots:: archive:: store_rollback::"
      # .ci/run repeats these only with the newest version.
      - run: for major in 17 18; do MATRIARCH_POSTGRES_BIN=/usr/lib/postgresql/$major/bin .ci/test-postgres; done

  simulation:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            target
          key: release-${{ runner.os }}-${{ hashFiles('Cargo.lock') }}
      - run: cargo build --release --bin matriarch-sim
      - run: timeout 240 cargo sim --seeds 2000

  chaos:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            target
          key: test-${{ runner.os }}-${{ hashFiles('Cargo.lock') }}
      - run: cargo build --workspace --bins
      # As root, so that hosts are network namespaces; the runner's own toolchain builds nothing any more.
      - run: sudo -E env MATRIARCH_CHAOS_NO_BUILD=1 target/debug/matriarch-chaos run --selection ci --seed 1 --to chaos-reports
      - run: sudo -E env MATRIARCH_CHAOS_NO_BUILD=1 target/debug/matriarch-chaos run --slow --store raft --commits async --duration 1m --to chaos-reports
      - run: sudo -E env MATRIARCH_CHAOS_NO_BUILD=1 target/debug/matriarch-chaos gitlab-2017 --to chaos-reports/gitlab-2017.txt
      # Daemons that lack a safety on purpose: the invariants must notice each.
      - run: cargo build --workspace --bins --features matriarch/canary --target-dir target/canary
        env:
          CARGO_BUILD_BUILD_DIR: ${{ github.workspace }}/target
      - run: sudo -E env MATRIARCH_CHAOS_NO_BUILD=1 target/debug/matriarch-chaos canaries --to chaos-reports
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: chaos-reports
          path: chaos-reports

  # Installs the packages, starts a cluster from them, upgrades it under writes, and removes them: no data may be deleted.
  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            target
          key: test-${{ runner.os }}-${{ hashFiles('Cargo.lock') }}
      - run: cargo install --locked cargo-deb@3.8.0 cargo-generate-rpm@0.21.1
      - name: The packages of the commit before
        run: |
          git fetch --deepen 1 origin "$GITHUB_SHA" && git checkout -q HEAD~1
          packaging/build dev && mv target/packages "$RUNNER_TEMP/before"
          git checkout -q "$GITHUB_SHA"
      - run: packaging/build dev
      - run: sudo apt-get update && sudo apt-get install -y postgresql
      # Its empty cluster takes the port and the socket.
      - run: sudo systemctl stop postgresql
      - run: sudo packaging/test "$RUNNER_TEMP"/before/*.deb target/packages/*.deb
      - run: sudo apt-get install -y rpm && sudo packaging/test "$RUNNER_TEMP"/before/*.rpm target/packages/*.rpm

  deny:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check

  book:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: cargo install mdbook --version ^0.4 --locked --no-default-features
      - run: mdbook build docs
