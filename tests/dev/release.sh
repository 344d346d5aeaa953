# shellcheck shell=bash
# The steps of the area "release": packages, other platforms, and the promises to users of a release. Sourced by ./dev.

releases=(30e0147 9a19cc0 74c5d9c8 f6d5d474 c7f6c48f 892e7a53 76c53d08)
last_release=${releases[-1]}
released=$target/released

# unpack TREE DIRECTORY: the files get the current time. Trees share a build directory for the sake of their
# dependencies, and Cargo would take an older file for one that it has compiled.
unpack() {
    git cat-file -e "$1" 2>/dev/null || { say "error: this clone lacks $1; run git fetch --unshallow"; return 1; }
    rm -rf "$2"
    mkdir -p "$2"
    git archive "$1" | tar --extract --touch --directory "$2"
}

# cargo_in DIRECTORY ARGUMENT…
cargo_in() {
    env --chdir="$1" CARGO_TARGET_DIR="$released/build" CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false cargo "${@:2}"
}

# build_old_daemon COMMIT: builds it once, and names it to the tests.
build_old_daemon() {
    export ACCEDE_TEST_OLD_DAEMON=$released/accede-$1
    [ ! -x "$ACCEDE_TEST_OLD_DAEMON" ] || return 0
    unpack "$1" "$released/source"
    cargo_in "$released/source" build --locked -p accede-cli
    mv "$released/build/debug/accede" "$ACCEDE_TEST_OLD_DAEMON"
}

# Puts load on the daemon of a released commit, upgrades it and grows it to a cluster. Also moves its data directory
# into a store.
upgrade_from() {
    local tests=(node_is_upgraded released_node_moves)
    # Only the last release can run beside today's members.
    if [ "$1" = "$last_release" ]; then tests+=(released_cluster); fi
    build_old_daemon "$1"
    run_suite tests/system:cluster "${tests[@]}" --include-ignored
}

# Follows the upgrade steps from the last release, while services in Python keep writing.
upgrade_under_traffic() {
    build_old_daemon "$last_release"
    clients/testing/with-proxy tests/upgrade/play "$last_release" "$ACCEDE_TEST_OLD_DAEMON" "$ACCEDE_TEST_DAEMON"
}

# Follows today's tutorials with the starter projects of the last release.
released_starters_work() {
    build_old_daemon "$last_release"
    run_suite tests/system:guide tutorial_works_in_
}

# Runs the last release's checkout and polyglot shop with today's packages and binary.
released_examples_work() {
    local tree=$released/examples module
    unpack "$last_release" "$tree"
    rm -r "$tree"/clients/{python,node,go,java}
    git archive "$(working_tree)" clients/{python,node,go,java} | tar --extract --directory "$tree"
    # The changelog's step for Go.
    for module in checkout/go shop/polyglot/account; do go mod tidy -C "$tree/examples/$module"; done
    "$tree/examples/checkout/run"
    polyglot_source=$tree/examples/shop/polyglot demo_passes --polyglot --mode at
}

# Compiles the crates from their archives, in which a file that lies outside its crate would be missing.
packed_crates_compile() {
    local folder=$released/crates crate name
    pack_crates
    rm -rf "$folder"
    mkdir -p "$folder/packed"
    cp Cargo.lock "$folder"
    printf '%s\n' '[workspace]' 'resolver = "3"' 'members = ["packed/*"]' '[patch.crates-io]' >"$folder/Cargo.toml"
    for crate in "$target"/crates/package/*.crate; do
        tar --extract --touch --file "$crate" --directory "$folder/packed"
        name=$(basename "$crate" .crate)
        echo "${name%-*} = { path = \"packed/$name\" }" >>"$folder/Cargo.toml"
    done
    cargo_in "$folder" check --workspace
}

# Zig compiles the dependencies' C code. Linking would need Apple's SDK.
compiles_for_macos() {
    rustup target add aarch64-apple-darwin
    with_zig cargo-zigbuild check --locked --profile quick --target aarch64-apple-darwin -p accede-cli \
        --features nats,rabbitmq,redis
}

works_on_arm64() {
    local folder=$released/arm64
    rm -rf "$folder"
    mkdir -p "$folder"
    tar --extract --directory "$folder" --file "$(package_folder aarch64-unknown-linux-musl)"/accede-*-aarch64-*-musl.tar.gz
    printf '#!/usr/bin/env bash\nexec qemu-aarch64 %q "$@"\n' "$folder/accede" >"$folder/emulated"
    chmod +x "$folder/emulated"
    ACCEDE_TEST_DAEMON=$folder/emulated clients/testing/with-proxy tests/packaging/commit-and-roll-back
}
