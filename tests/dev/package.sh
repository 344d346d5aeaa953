# shellcheck shell=bash
# Implements ./dev package. Sourced by ./dev.

native_triple=$(uname -m)-unknown-linux-musl

# crates [JQ_FILTER]: prints the name of each crate that may be published, or what the filter makes of its metadata.
crates() {
    cargo metadata --no-deps --format-version 1 | jq --raw-output ".packages[] | select(.publish != []) | ${1:-.name}"
}

# Packs the crates into target/crates/package. They are not compiled: ./dev test --slow release does that.
pack_crates() {
    local selected
    selected=$(crates '"--package=" + .name')
    say 'packing the crates …'
    rm -rf "$target/crates"
    # shellcheck disable=SC2086 # Several words.
    cargo package --quiet --locked --allow-dirty --no-verify --target-dir "$target/crates" $selected >&2
}

# package_folder TRIPLE
package_folder() {
    if [ "$1" = "$native_triple" ]; then echo "$PWD/target/package"; else echo "$PWD/target/package-${1%%-*}"; fi
}

# build_quick DIRECTORY
build_quick() {
    need python
    say 'building an unoptimized binary for this machine, without Kafka …'
    # After the demo, this compiles only the two brokers' clients, and the agent, the proxy and the binary with them.
    cargo build "${workspace[@]}" --bin accede --features accede-cli/nats,accede-cli/rabbitmq,accede-cli/redis >&2
    rm -rf "$1"
    install -D --strip "$target/debug/accede" "$1/accede"
    python3 coordinator/packaging/pack.py "$1/accede" "$1" >/dev/null
}

# build_release TRIPLE DIRECTORY
build_release() {
    local triple=$1 out=$2 toolchain=(musl) emulator=()
    if [ "$triple" != "$native_triple" ]; then
        toolchain=(zig "cross-${triple%%-*}")
        emulator=(--emulator "qemu-${triple%%-*}")
    fi
    say 'A release build takes 30 to 60 minutes on two cores. To try Accede, ./dev package --quick is enough.'
    # Whatever can fail early comes before the long build.
    need python jq librdkafka perl cargo-deb "${toolchain[@]}"
    pack_crates
    with_zig coordinator/packaging/build-binary "$triple" "$out"
    python3 coordinator/packaging/pack.py "${emulator[@]}" "$out/accede" "$out" >/dev/null
    # The assets in coordinator/cli/Cargo.toml have the same paths for every architecture.
    ln -sfn "$out" target/deb-assets
    "$target/cargo-deb/bin/cargo-deb" --quiet --locked --package accede-cli --target "$triple" \
        --no-build --no-strip --output "$out" >&2
    cp "$target"/crates/package/*.crate "$out"
    (cd "$out" && sha256sum accede[-_]* >SHA256SUMS)
}

# Prints the size and name of each package in this directory.
list_packages() {
    local file size files='' package_id
    for file in "$1"/accede[-_]* "$1/SHA256SUMS"; do
        [ -e "$file" ] || continue
        size=$(stat -c %s "$file")
        say "$(printf '%10d  %s' "$size" "$file")"
        files+="${files:+,}{\"name\":\"${file##*/}\",\"bytes\":$size}"
    done
    package_id=$(cargo pkgid accede-cli)
    if $json; then printf '{"version":"%s","folder":"%s","files":[%s]}\n' "${package_id##*@}" "$1" "$files"; fi
}

package() {
    local quick=false triple=$native_triple has_target=false out
    while [ $# -gt 0 ]; do
        case $1 in
            --json) json=true ;;
            --quick) quick=true ;;
            --target=*) triple=${1#*=} has_target=true ;;
            --target)
                triple=${2:-} has_target=true
                [ $# = 1 ] || shift
                ;;
            *) wrong_use "package accepts only --quick, --target and --json, not $1" ;;
        esac
        shift
    done
    if $quick; then
        ! $has_target || wrong_use '--quick builds only for this machine; leave out --quick or --target'
        out=$PWD/target/package-quick
        build_quick "$out"
    else
        [[ $triple =~ ^(x86_64|aarch64)-unknown-linux-musl$ ]] ||
            wrong_use "cannot package for \"$triple\"; --target takes x86_64-unknown-linux-musl or aarch64-unknown-linux-musl"
        out=$(package_folder "$triple")
        build_release "$triple" "$out"
    fi
    list_packages "$out"
}
