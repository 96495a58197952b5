# Runs the checks on every change, and the long run every night. A tag `vX.Y.Z` that passes the checks is published to JSR.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  # Starts the long run by hand.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-latest
    # The checks install servers from Debian's packages, as root, and from conda-forge.
    container:
      image: node:26-bookworm
      options: --init
    # The long run takes over three hours on two cores. Six hours is the limit of a hosted runner.
    timeout-minutes: 360
    env:
      BQ_TEST_APT: "1"
      IS_LONG: ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - run: bash .ci/run
        timeout-minutes: 60
      - name: The long run
        if: env.IS_LONG == 'true'
        env:
          BQ_REQUIRE_BROKERS: "1"
        run: npm run test:all
      - name: Keep the output of the tests
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-output
          path: .out/tests/
          include-hidden-files: true

  # Several packages use undocumented members of their clients, and a fresh install gets the newest versions.
  newest-clients:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        folder:
          - transports/artemis
          - transports/azure-service-bus
          - transports/kafka
          - transports/pulsar
          - transports/rabbitmq
          - transports/redis
          - transports/sqs
          - nestjs
    runs-on: ubuntu-latest
    container:
      image: node:26-bookworm
      options: --init
    timeout-minutes: 90
    env:
      BQ_REQUIRE_BROKERS: "1"
      BQ_TEST_APT: "1"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - run: npm ci --no-audit --no-fund
      # The `~` ranges are widened, to learn early whether a client's next minor version works.
      - name: Take the newest version in each range
        run: |
          sed -i 's/@~/@^/; s/": "~/": "^/' deno.json transports/*/deno.json transports/*/package.json tools/development/package.json
          rm deno.lock
          npx deno install
          git diff --unified=0 deno.lock
      # This addon is not in the lock file, and the tests would otherwise build the oldest version.
      - name: Take the newest pulsar-client
        if: matrix.folder == 'transports/pulsar'
        run: |
          range=$(node --print 'require("./transports/pulsar/package.json").peerDependencies["pulsar-client"]')
          npm install --prefix "$RUNNER_TEMP/pulsar" --no-audit --no-fund "pulsar-client@$range"
          npm list --prefix "$RUNNER_TEMP/pulsar"
          echo "BQ_TEST_PULSAR_CLIENT=$RUNNER_TEMP/pulsar/node_modules/pulsar-client" >>"$GITHUB_ENV"
      - run: npx deno task test deno -- tests/${{ matrix.folder }}

  # The other jobs pin the conformance suite, so only this one notices a change of the contract.
  newest-contract:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    container:
      image: node:26-bookworm
      options: --init
    timeout-minutes: 60
    env:
      BQ_REQUIRE_BROKERS: "1"
      BQ_TEST_APT: "1"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - run: npm ci --no-audit --no-fund
      - name: Take the suite from the newest Python SDK
        run: |
          sdk="$RUNNER_TEMP/babelqueue"
          python3 -m pip download --no-deps --no-binary babelqueue --dest "$sdk" babelqueue
          tar -xzf "$sdk"/*.tar.gz -C "$sdk" --no-same-owner --strip-components 1
          cat "$sdk/tests/conformance/CONFORMANCE_VERSION"
          echo "BQ_CONFORMANCE_DIR=$sdk/tests/conformance" >>"$GITHUB_ENV"
      # These tests allow only the failures that tests/contract/conformance/departures.ts names.
      - run: >-
          npx deno task test deno --
          tests/contract/conformance/conformance_test.ts
          tests/contract/conformance/brokers_test.ts

  other-systems:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: denoland/setup-deno@v2
        with:
          deno-version: v2.9.x
      - run: deno test

  publish:
    if: github.event_name == 'push' && github.ref_type == 'tag'
    needs: [checks, other-systems]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      contents: read
      # JSR takes this token as the login, and records the provenance with it.
      id-token: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: denoland/setup-deno@v2
        with:
          # The version of package-lock.json, with which the checks have packed and published.
          deno-version: v2.9.9
      - name: The versions and the pages are ready for this tag
        run: deno task release --check "$GITHUB_REF_NAME"
      # The core first, because the brokers depend on it. A version that JSR has already is skipped.
      # JSR has no peer dependencies, so the NestJS module goes to npm instead.
      - name: Publish
        run: |
          for folder in . $(jq --raw-output '.workspace[] | select(. != "./nestjs")' deno.json); do
            (cd "$folder" && deno publish)
          done
