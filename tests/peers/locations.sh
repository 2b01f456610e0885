# Defines where `install` puts the test dependencies and `find` looks for them. Source it from the repository root.
# shellcheck shell=bash

tools=${STRONGROOM_TOOLS:-$HOME/.cache/strongroom-tools}
# Includes the directories of Debian's administration tools and CNI plugins.
system_path=$PATH:/usr/sbin:/sbin:/usr/lib/cni
# shellcheck disable=SC2034 # used by both scripts
zig_environment=$tools/zig-0.15.2
# shellcheck disable=SC2034 # used by `install` and `.ci/lint`
python_linters=$tools/ruff-0.17.8-mypy-2.5.0
# Each entry is PROGRAM:DEBIAN_PACKAGE.
# shellcheck disable=SC2034 # used by both scripts
pods_programs=(containerd:containerd runc:runc host-local:containernetworking-plugins busybox:busybox-static
    nft:nftables ip:iproute2 openssl:openssl jq:jq age-keygen:age)

digest() { cat "$@" | sha256sum | cut -c1-16; }

flux_controllers=(source-controller@v1.10.3 kustomize-controller@v1.10.3 helm-controller@v1.7.3)
# shellcheck disable=SC2034 # used by both scripts
flux=$tools/flux-$(digest <<<"${flux_controllers[*]}")

# Each entry is PROGRAM:MODULE@VERSION. The registrar's releases are not valid Go modules, so this names a commit.
csi_programs=(hostpathplugin:csi-driver-host-path@v1.19.0 csi-provisioner:external-provisioner/v6@v6.4.1
    csi-node-driver-registrar:node-driver-registrar@v1.3.1-0.20261123145223-94d9281501c9)
# shellcheck disable=SC2034 # used by both scripts
csi=$tools/csi-$(digest <<<"${csi_programs[*]}")

# Prints the path of a program that `install` builds. It changes with the program's inputs.
built_path() {
    case $1 in
        checker) echo "$tools/checker/$(digest tests/checker/{go.*,*.go})/checker" ;;
        argocd-health) echo "$tools/$1/$(digest tests/peers/argocd-health/{go.*,*.go})/$1" ;;
        azurite) echo "$tools/azurite/$(digest tests/peers/azurite/package*.json)/node_modules/.bin/azurite-blob" ;;
        oidc-provider) echo "$tools/$1/$(digest tests/peers/oidc-provider/package*.json)/node_modules/$1" ;;
        python-client) echo "$tools/clients/python-$(digest deploy/examples/python/requirements.txt)/bin/python" ;;
        go-client) echo "$tools/clients/go-$(digest deploy/examples/go/{go.*,main.go,generate} proto/strongroom/v1/*.proto)/client" ;;
        *) echo "${STRONGROOM_PEERS:-$HOME/.cache/strongroom-peers}/$(digest tests/peers/go.{mod,sum})/$1" ;;
    esac
}

has_program() {
    local program
    program=$(PATH=$system_path command -v "$1") || return 1
    # The sandbox image contains no libraries, so busybox must be statically linked.
    [ "$1" != busybox ] || ! ldd "$program" >/dev/null 2>&1
}

has_npm_packages() { [ "$1/node_modules/.package-lock.json" -nt "$1/package-lock.json" ]; } # DIRECTORY
