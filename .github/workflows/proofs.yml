# Runs each part of tests/prove in a job of its own.
name: Long proofs

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-24.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        run: |
          names=$(sed -n 's/^# Parts (default: all): //p' tests/prove | jq --raw-input --compact-output 'split(" ")')
          echo "names=$names" >>"$GITHUB_OUTPUT"

  prove:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # The part `releases` builds the previous release.
          fetch-depth: 0
      - uses: ./.github/actions/run-as-root
        # A job is canceled after six hours. Stop earlier, so that the logs are saved.
        timeout-minutes: 340
        with:
          script: |
            tests/peers/install
            [ ${{ matrix.part }} != macos ] || tests/peers/install macos
            [ ${{ matrix.part }} != gitops ] || tests/peers/install flux
            [ ${{ matrix.part }} != csi ] || tests/peers/install csi
            export CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS=true CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS=true
            tests/prove ${{ matrix.part }}
            # The CI workflow omits the long tests, and those that need the released binary.
            [ ${{ matrix.part }} != releases ] || STRONGROOM_E2E=programs tests/second-tier
      - if: ${{ !cancelled() && hashFiles('target/prove/table.md') != '' }}
        run: cat target/prove/table.md >>"$GITHUB_STEP_SUMMARY"
      - if: ${{ failure() }}
        uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.part }}
          path: |
            target/prove
            target/histories
            target/bugs/logs
            fuzz/artifacts
