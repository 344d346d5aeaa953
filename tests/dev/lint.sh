# shellcheck shell=bash
# Implements ./dev check, and the lints of ./dev test --all. Sourced by ./dev.

# The tests build the agent without sqlx's macros, so ./dev check and the slow rustdoc step check it with them.
# Likewise for the code that chooses a TLS provider before main.
linted=(--locked --workspace "${all_brokers[@]}" --features accede-rm-agent/check-with-sqlx-macros --features accede/rustls-ring)

shell_scripts() { git grep -lE '^(#!.*[/ ](ba)?sh|# shellcheck shell=.*)$' -- ':!*.md' ':!*.rs'; }

# features_of SELECTION…: lists the crates, each with its features.
features_of() { cargo tree "$@" --prefix none --format '{p} {f}' | sed 's/ (\*)$//' | sort -u; }

features_are_shared() {
    local shared all differing
    shared=$(features_of "${shared_build[@]}")
    all=$(features_of "${workspace[@]}")
    differing=$(comm -23 <(echo "$shared") <(echo "$all") | sed -E 's/^([^ ]+ [^ ]+).*/^\1 /')
    [ -n "$differing" ] || return 0
    echo 'error: these crates would be compiled twice; ask for all their features in tests/features/Cargo.toml:'
    grep "$differing" <<<"$all"
    return 1
}

lint_without_compiling() {
    cargo fmt --all --check
    # shellcheck disable=SC2046 # No path has a space.
    shellcheck --external-sources --check-sourced $(shell_scripts | grep -v '^tests/dev/.*\.sh$')
    features_are_shared
    # Advisories change from day to day. They are checked by hand before a release.
    cargo deny --all-features check bans licenses sources --hide-inclusion-graph
}

lint_code() {
    lint_without_compiling
    cargo clippy "${linted[@]}" --all-targets -- -D warnings
}

lint() {
    lint_code
    build_documentation
}

# Cargo would not hand Clippy a crate that is already compiled.
can_lint_while_building() { [ ! -d "$target/debug" ]; }

# Clippy leaves this mark. It is missing if RUSTC_WRAPPER has replaced our wrapper, for example.
clippy_has_compiled() { grep -qs CLIPPY_ARGS "$target"/debug/build/accede-core/*/out/accede_core-*.d; }

lint_after_build() {
    lint_without_compiling
    if grep -qE '^warning: .* generated [0-9]+ warning' "$(log_of build)"; then
        grep -v '^ *Compiling ' "$(log_of build)"
        echo 'error: the build had warnings'
        return 1
    fi
}

build_documentation() {
    local document=(cargo doc "${linted[@]}" --no-deps --keep-going)
    local -x RUSTDOCFLAGS='-D warnings'
    # The binary and the library named accede write to the same folder. The library's pages must be those that stay.
    "${document[@]}" --bin=accede
    "${document[@]}" --lib --example=booking --bin={accede-bench,shop-{account,demo,front,order,stock}}
}

check() {
    [ "$*" = '' ] || [ "$*" = --json ] || wrong_use 'check accepts only --json'
    [ $# = 0 ] || json=true
    need librdkafka linters shellcheck
    begin_steps
    step lints lint
    finish
}
