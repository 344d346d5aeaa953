# shellcheck shell=bash
# The steps of the area "release": packages, other platforms, and the promises to users of a release. Sourced by ./dev.

releases=(30e0147 9a19cc0 74c5d9c8 f6d5d474 c7f6c48f 892e7a53)
last_release=${releases[-1]}
released=$target/released
# A filter for `crates`, which leaves out those that only the binary uses.
for_users='select(.description | contains("not an API") | not)'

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
    # The first two releases had no clusters.
    if [[ " ${releases[*]:2} " = *" $1 "* ]]; then tests+=(released_cluster); fi
    build_old_daemon "$1"
    run_suite tests/system:cluster "${tests[@]}" --include-ignored
}

# Follows today's tutorials with the starter projects of the last release.
released_starters_work() {
    build_old_daemon "$last_release"
    run_suite tests/system:guide tutorial_works_in_
}

# Runs the last release's checkout and polyglot shop with today's packages and binary.
released_examples_work() {
    local tree=$released/examples
    unpack "$last_release" "$tree"
    rm -r "$tree"/clients/{python,node,go,java}
    git archive "$(working_tree)" clients/{python,node,go,java} | tar --extract --directory "$tree"
    "$tree/examples/checkout/run"
    # That shop was written without the safety level.
    ACCEDE_SAFETY=0 polyglot_source=$tree/examples/shop/polyglot demo_passes --polyglot --mode at
}

# describe_api TREE DIRECTORY: saves rustdoc's description of each crate, and lists of the features and of the libraries
# for users. Left to itself, cargo-semver-checks would compile the dependencies again for every crate.
describe_api() {
    local flags='-Z unstable-options --output-format json --document-private-items --document-hidden-items --cap-lints allow'
    unpack "$1" "$released/source"
    rm -rf "$2" "$released/build/doc"
    # Only for rustdoc: the build scripts of some dependencies would switch to unstable code.
    printf '#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@" %s\n' "$flags" >"$released/rustdoc"
    chmod +x "$released/rustdoc"
    RUSTDOC=$released/rustdoc cargo_in "$released/source" doc --locked --workspace --no-deps --lib "${all_brokers[@]}" \
        --features accede-tm-client/reqwest,accede-rm-agent/reqwest,accede-testkit/coordinator \
        --features accede-proxy-hooks/diesel,accede-proxy-hooks/deadpool-postgres,accede-proxy-hooks/tokio-postgres
    (cd "$released/source" && crates '.name + "/" + (.features | keys[])') | sort >"$released/build/doc/features"
    (cd "$released/source" && crates "$for_users"' | .targets[] | select(.kind == ["lib"]).name') >"$released/build/doc/libraries"
    mv "$released/build/doc" "$2"
}

api_is_compatible() {
    local old new=$released/api libraries library removed status=0
    need cargo-semver-checks
    # The description's format changes with the compiler.
    old=$released/api-$last_release-$(rustc --version | cut -d ' ' -f 2)
    [ -e "$old/libraries" ] || describe_api "$last_release" "$old"
    describe_api "$(working_tree)" "$new"
    # A new library has no promise to keep, and one that is gone fails the check.
    libraries=$(cat "$old/libraries")
    for library in ${libraries:?}; do
        say "$library:"
        "$target/cargo-semver-checks/bin/cargo-semver-checks" semver-checks --release-type minor \
            --baseline-rustdoc "$old/$library.json" --current-rustdoc "$new/$library.json" || status=1
    done
    removed=$(comm -23 "$old/features" "$new/features" | { grep -F "$(crates "$for_users"' | .name + "/"')" || true; })
    [ -z "$removed" ] || { say "error: features of $last_release are gone: $removed"; status=1; }
    return "$status"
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
