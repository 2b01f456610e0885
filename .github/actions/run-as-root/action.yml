name: Run as root
description: >
  Runs a test script with the minimum supported Rust version, and caches the test servers.
  The scripts need root, because they install packages, create namespaces and run pods.

inputs:
  script:
    description: The shell commands to run.
    required: true
  cache-dependencies:
    description: Whether to cache the compiled dependencies. GitHub deletes a cache that is unused for a week.
    default: "false"

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
        micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
    - name: Install the minimum supported Rust version
      shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
        rustup default "$version"
    - if: inputs.cache-dependencies == 'true'
      uses: Swatinem/rust-cache@v2
      with:
        # The default key ignores the root manifest, which has the profiles.
        key: ${{ hashFiles('Cargo.toml') }}
        save-if: ${{ github.ref == 'refs/heads/main' }}
    # The installer keeps a program of any version, so the key must match exactly.
    - uses: actions/cache@v4
      with:
        path: |
          ~/.cache/strongroom-tools
          ~/.cache/strongroom-peers
        key: >-
          tools-ubuntu-24.04-${{ hashFiles('tests/peers/**', 'tests/checker/**', 'deploy/examples/go/**',
          'deploy/examples/python/requirements.txt', 'proto/strongroom/v1/*.proto') }}
    - name: Run the script
      shell: bash
      env:
        SCRIPT: ${{ inputs.script }}
      run: |
        # Git refuses to work in another user's repository, and the caches are saved without root.
        git config --global --add safe.directory "$PWD"
        trap 'sudo chown -R "$USER" . ~/.cache ~/.cargo' EXIT
        sudo env "PATH=$RUNNER_TEMP/bin:$PATH" "HOME=$HOME" GITHUB_ACTIONS=true CARGO_INCREMENTAL=0 bash -ec "$SCRIPT"
