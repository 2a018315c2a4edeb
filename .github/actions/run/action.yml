name: Run on Debian 12
description: >
  Runs a command as root in a Debian 12 container, because the Makefile installs Debian's packages. The container is
  privileged for the tests' namespaces and loop devices. It shares /dev, so guests use KVM if the runner has it.
inputs:
  command:
    description: The shell command.
    required: true
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v5
      with: { go-version: 1.26.x, check-latest: true, cache: false }
    - uses: actions/setup-node@v4
      with: { node-version: 22 }
    - shell: bash
      env:
        COMMAND: ${{ inputs.command }}
      run: |
        tools=$(go env GOROOT)/bin:$(dirname "$(command -v node)")
        docker run --rm --init --privileged --cgroupns host --tmpfs /run \
          --volume /dev:/dev --volume /lib/modules:/lib/modules:ro --volume /usr/local/bin:/usr/local/bin:ro \
          --volume "$RUNNER_TOOL_CACHE:$RUNNER_TOOL_CACHE:ro" --volume "$RUNNER_TEMP:/tmp" \
          --volume "$PWD:/src" --workdir /src --env COMMAND --env "PATH=$tools:/usr/local/bin:/usr/sbin:/usr/bin" \
          debian:12 sh -ec '
            chmod 1777 /tmp && chown -R root: .
            apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make procps
            eval "$COMMAND"'
