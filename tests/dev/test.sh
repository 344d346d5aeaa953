# shellcheck shell=bash
# Implements ./dev test and ./dev check. Sourced by ./dev.
#
# Each area is evaluated twice: to collect what to build, then to run it. The executables are started
# directly, because cargo would lock the target directory, and could not pick one crate's unit tests
# without changing the features.

# Features depend on the packages that are selected. So there are just two selections: the default members
# for the demo and the core areas, and the whole workspace for the rest.
core=(--locked --features
    'accede-link/reqwest,accede-tm-client/reqwest,accede-rm-agent/reqwest,accede-testkit/coordinator')
everything=("${core[@]}" --workspace --features 'accede-brokers/all,accede-brokers/kafka-tls')
# Any test target switches on the features of all dev-dependencies, so builds that name this small one
# share their dependencies with the tests.
test_features=(--test session)

# Build the agent without sqlx's macros and lint it with them, so that both variants are compiled.
linted=("${everything[@]}" --features accede-rm-agent/check-with-sqlx-macros)

# The built test executables, and those that an area runs, keyed by DIR:TARGET.
declare -A executables=() planned=()
# Cargo's flags for the integration tests and programs that are needed, and for the unit tests.
targets=() unit_targets=()
planning=true filter=''

shell_scripts() { git grep -lE '^(#!.*[/ ](ba)?sh|# shellcheck shell=.*)$' -- ':!*.md' ':!*.rs'; }

lint() {
    cargo fmt --all --check
    # shellcheck disable=SC2046 # No path has a space.
    shellcheck --external-sources --check-sourced $(shell_scripts | grep -v ^tests/dev/)
    # Advisories change from day to day. They are checked by hand before a release.
    cargo deny --all-features check bans licenses sources --hide-inclusion-graph
    cargo clippy "${linted[@]}" --all-targets -- -D warnings
    # The example switches on the features of dev-dependencies, so that Clippy's work is reused.
    RUSTDOCFLAGS='-D warnings' cargo doc "${linted[@]}" --no-deps --keep-going --lib --example=booking \
        --bin={accede,accede-bench,shop-{account,demo,front,order,stock}}
}

# nicely INCREMENT COMMAND…
nicely() {
    renice -n "$1" -p "$BASHPID" >/dev/null
    "${@:2}"
}

build() {
    local programs=() messages=$logs/artifacts.json cargo=(--message-format=json-render-diagnostics "${selection[@]}")
    if [ ${#areas[@]} -gt 1 ]; then
        cargo build "${cargo[@]}" --bins --tests >"$messages"
        return
    fi
    if [ -n "${needs[${areas[0]}]}" ]; then programs=(--bin={accede,accede-test-servers}); fi
    cargo build "${cargo[@]}" "${test_features[@]}" "${programs[@]}" "${targets[@]}" >"$messages"
    [ ${#unit_targets[@]} = 0 ] || cargo test --no-run "${cargo[@]}" "${unit_targets[@]}" >>"$messages"
}

find_executables() {
    local folder kind name path
    while IFS='|' read -r folder kind name path; do
        if [ "$kind" = lib ] || [ "$kind" = proc-macro ]; then name=lib; fi
        executables[${folder#"$PWD"/}:$name]=$path
    done < <(sed -nE 's#.*"manifest_path":"([^"]*)/Cargo.toml","target":\{"kind":\["([^"]*)"\][^}]*"name":"([^"]*)".*"test":true\},"features".*"executable":"([^"]*)".*#\1|\2|\3|\4#p' \
        "$logs/artifacts.json")
}

# Fails for a test executable that would silently never run.
every_executable_has_an_area() {
    local name
    for name in "${!executables[@]}"; do
        [ -n "${planned[$name]:-}" ] || { echo "error: $name is not assigned to an area; add it to tests/dev/areas.sh"; return 1; }
    done
}

start_databases() {
    local variables
    coproc databases { exec "$target/debug/accede-test-servers"; }
    # The servers stop when this script ends, and the pipe closes.
    read -ra variables <&"${databases[0]}"
    export "${variables[@]?}"
}

# Stops the servers and waits until their files are removed. CI kills whatever is still running when this script ends.
stop_databases() {
    local pid=${databases_PID:-} input=${databases[1]:-}
    [ -n "$pid" ] || return 0
    exec {input}>&-
    wait "$pid"
}

run_suite() {
    cd "${1%:*}" || return
    if [ "${ACCEDE_TEST_SERVER:-}" = mysql ]; then unset ACCEDE_TEST_MARIADB_URL; fi
    # The guide compiles for minutes, so lower its priority: concurrent tests have timeouts.
    if [ "$area" = guide ]; then renice -n 5 -p "$BASHPID" >/dev/null; fi
    # After a test is renamed, a filter could select nothing, and the step would pass.
    if [ $# -gt 1 ] && [[ $("${executables[$1]}" --list "${@:2}") != *': test'* ]]; then
        echo "error: no test of $1 matches ${*:2}"
        return 1
    fi
    CARGO_MANIFEST_DIR=$PWD "${executables[$1]}" "${@:2}"
}

suite() {
    local name=$1 label="$area $1${ACCEDE_TEST_SERVER:+ on $ACCEDE_TEST_SERVER}${version:+ $version}" matches
    shift
    if $planning; then
        planned[$name]=1
        if [ "${name#*:}" = lib ]; then
            [[ ${unit_targets[*]} = *--lib* ]] || unit_targets+=(--lib)
        elif [[ ${name#*:} =~ ^(accede|shop) ]]; then
            unit_targets+=("--bin=${name#*:}")
        else
            targets+=("--test=${name#*:}")
        fi
        return
    fi
    if [ -n "$filter" ]; then
        mapfile -t matches < <("${executables[$name]}" --list "$@" | sed -n 's/: test$//p' | grep -F -- "$filter")
        [ ${#matches[@]} -gt 0 ] || return 0
        set -- --exact "${matches[@]}"
    fi
    "${start:-step}" "$label" run_suite "$name" "$@"
    ran_any=true
}

demo_run() {
    local label="demo ${*//--scenario=*/}"
    label=$(xargs <<<"${label//--/}")
    if $planning; then
        targets+=(--bin=shop-{demo,order,stock,account,front,gateway})
    elif [[ $label = *"$filter"* ]]; then
        step "$label" demo_passes "$@"
        ran_any=true
    fi
}

client_run() {
    if ! $planning && [[ $1 = *"$filter"* ]]; then
        step "$area $1" clients/testing/with-proxy "clients/$1"
        ran_any=true
    fi
}

checkout_run() {
    local label="$area checkout${*:+ ${*#--}}"
    if ! $planning && [[ ${label#"$area"} = *"$filter"* ]]; then
        step "$label" examples/checkout/run "$@"
        ran_any=true
    fi
}

chart_run() {
    if ! $planning && [[ $1 = *"$filter"* ]]; then
        "${start:-step}" "$area $1" tests/kubernetes/run "$1"
        ran_any=true
    fi
}

packaging_run() {
    if ! $planning && [[ packaging = *"$filter"* ]]; then
        step "$area packaging" tests/packaging/run
        ran_any=true
    fi
}

alone() { start=step_alone "$@"; }

# Whether this is --all without --long, which has to fit in CI's time.
is_ci() { $all && ! $long; }

slow() { if $planning || ! is_ci; then "$@"; fi; }

fewer() {
    while [[ $1 = *=* ]]; do
        if is_ci && ! printenv "${1%%=*}" >/dev/null; then local -x "${1?}"; fi
        shift
    done
    "$@"
}

# What only --long runs.
long_steps() {
    step_alone 'planted bugs' cargo test --profile sim --locked -p accede-core --features planted-bugs --test stories small_worlds::
    step_alone 'simulated clusters' simulated_clusters
    step_alone 'upgrade from 30e0147' upgrade_from 30e0147
    step_alone 'upgrade from 9a19cc0' upgrade_from 9a19cc0
    step_alone 'upgrade from 74c5d9c8' upgrade_from 74c5d9c8 released_cluster
    step_alone 'traces in the collector' traces_in_collector
    step_alone 'package' coordinator/packaging/build
    step_alone 'package in a clean Debian' coordinator/packaging/check
}

# Simulates Raft and a store on many seeds, and checks that both simulators detect the log's deliberate bugs.
simulated_clusters() {
    local run=(cargo test --profile sim --locked -p accede-raft-sim --features planted-bugs)
    ACCEDE_TEST_RAFT_SEEDS=0..1000 ACCEDE_TEST_STORE_SEEDS=0..1000 "${run[@]}"
    "${run[@]}" -- --ignored
}

# Builds the daemon of a released commit, puts load on it, upgrades it and grows it to a cluster.
# Also moves its data directory into a store.
upgrade_from() {
    local old=$target/released/$1
    mkdir -p "$old"
    git archive "$1" | tar -x -C "$old"
    cargo build --locked --manifest-path "$old/Cargo.toml" --target-dir "$old/target" -p accede-cli
    ACCEDE_TEST_OLD_DAEMON=$old/target/debug/accede run_suite tests/system:cluster node_is_upgraded \
        released_node_moves "${@:2}" --include-ignored
}

# Reruns the tracing tests against a real OpenTelemetry Collector.
traces_in_collector() {
    go build -C tests/system/collector -o "$target/collector" .
    ACCEDE_TEST_COLLECTOR=$target/collector run_suite tests/system:browser traces::
}

# More generated cases, and more crashes of the log and the daemon.
look_harder() {
    # The slower tests of the client packages, their guide in every language, and the Kubernetes recipes.
    export ACCEDE_TEST_LONG=1
    export PROPTEST_CASES=${PROPTEST_CASES:-5000}
    export ACCEDE_TEST_LOG_SEEDS=${ACCEDE_TEST_LOG_SEEDS:-0..2000}
    export ACCEDE_TEST_KILLS=${ACCEDE_TEST_KILLS:-500}
    export ACCEDE_TEST_FAULT_SECONDS=${ACCEDE_TEST_FAULT_SECONDS:-3600}
    export ACCEDE_TEST_POWER_LOSSES=${ACCEDE_TEST_POWER_LOSSES:-500}
    export ACCEDE_TEST_CASES=${ACCEDE_TEST_CASES:-20000}
    export ACCEDE_TEST_FINISHED=${ACCEDE_TEST_FINISHED:-1000000}
    export ACCEDE_TEST_OPEN=${ACCEDE_TEST_OPEN:-1000000}
    # The number of generated statements in the test that AT undoes whatever it accepts.
    export ACCEDE_TEST_STATEMENTS=${ACCEDE_TEST_STATEMENTS:-10000}
    # Pairs of transactions on generated constraints, on each database.
    export ACCEDE_TEST_PAIRS=${ACCEDE_TEST_PAIRS:-5000}
    # Transactions per client in the bank test, which mixes in rollbacks and cancellations.
    export ACCEDE_TEST_BANK=${ACCEDE_TEST_BANK:-2000}
    # The guide's `cargo install`, which takes a release build.
    export ACCEDE_TEST_INSTALL=${ACCEDE_TEST_INSTALL:-1}
    export ACCEDE_TEST_SEATA=${ACCEDE_TEST_SEATA:-1.4.2,1.5.2,1.6.1,1.8.0,2.5.0-starter,2.6.0}
}

# Prints the report of AT's generated-statement test to stderr. With --long --json, a line for each database follows the result.
show_proof() {
    compgen -G "$logs/proof/*.txt" >/dev/null || return 0
    if $long; then cat "$logs"/proof/*.txt >&2; fi
    if $long && $json; then cat "$logs"/proof/*.json; fi
}

# Adds the dependencies of these areas to the array `wanted`.
want_areas() {
    local area
    # shellcheck disable=SC2206 # Several words.
    for area in "$@"; do wanted+=(${needs[$area]}); done
}

run_tests() {
    local all=false words=() wanted=() argument area areas selection=("${core[@]}") ran_any=false passed=0
    for argument in "$@"; do
        case $argument in
            --json) json=true ;;
            --all) all=true ;;
            --long) long=true ;;
            -*) wrong_use "unknown option $argument" ;;
            *) words+=("$argument") ;;
        esac
    done
    if [ ${#words[@]} -gt 0 ]; then
        [[ " ${all_areas[*]} " = *" ${words[0]} "* ]] || wrong_use "unknown area ${words[0]}"
        [ ${#words[@]} -le 2 ] || wrong_use 'test accepts at most one area and one filter'
        ! $all || wrong_use '--all cannot be combined with an area'
        areas=("${words[0]}") filter=${words[1]:-}
    elif $all || $long; then
        all=true areas=("${all_areas[@]}")
        export ACCEDE_TEST_NO_SKIPS=1
    else
        areas=("${core_areas[@]}")
    fi
    if $long; then look_harder; fi
    if [[ " ${core_areas[*]} " != *" ${areas[0]} "* ]]; then
        selection=("${everything[@]}")
        wanted+=(librdkafka)
    fi
    want_areas "${areas[@]}"
    if $long && [[ " ${areas[*]} " = *' databases '* ]]; then wanted+=(oldest-mysql); fi
    if $long && [[ " ${areas[*]} " = *' compat '* ]]; then wanted+=(rnacos); fi
    if $long && [[ " ${areas[*]} " =~ \ (cluster|databases)\  ]]; then wanted+=(mariadb-dump); fi
    if $long && [[ " ${areas[*]} " = *' guide '* ]]; then wanted+=(recent-go java); fi
    if [ "${ACCEDE_TEST_LONG:-}" = 1 ] && [[ " ${areas[*]} " = *' kubernetes '* ]]; then wanted+=(api-server); fi
    if $all; then
        wanted+=(linters shellcheck)
        need_packages "${wanted[@]}"
        need_versions "${wanted[@]}"
    else
        need "${wanted[@]}"
    fi

    begin_steps
    for area in "${areas[@]}"; do "area_$area"; done
    planning=false
    # The build needs none of them, and they take minutes on a new machine.
    if $all; then step downloads need_downloads "${wanted[@]}"; fi
    step build build
    wait_for_steps
    all_passed || { finish; return; }
    find_executables
    export ACCEDE_TEST_DAEMON=$target/debug/accede ACCEDE_TEST_PROOF=$logs/proof
    # The unit tests of macros link the standard library dynamically.
    LD_LIBRARY_PATH=$(rustc --print target-libdir)${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}
    export LD_LIBRARY_PATH
    # Before the lints, which lock the target directory.
    if [ ${#areas[@]} -gt 1 ]; then step doctests cargo test "${selection[@]}" --doc --no-fail-fast; fi
    if $all; then
        step 'every executable has an area' every_executable_has_an_area
        step_in_background lints nicely 19 lint
    fi
    if [ ${#areas[@]} -gt 1 ] || [[ ${needs[${areas[0]}]} = *mariadb* ]]; then start_databases; fi
    for area in "${areas[@]}"; do "area_$area"; done
    $ran_any || { say "error: no test in ${areas[0]} has \"$filter\" in its name"; return 2; }
    if $all && $long; then long_steps; fi
    finish || passed=1
    stop_databases
    show_proof
    return "$passed"
}

check() {
    [ "$*" = '' ] || [ "$*" = --json ] || wrong_use 'check accepts only --json'
    [ $# = 0 ] || json=true
    need librdkafka linters shellcheck
    begin_steps
    step lints lint
    finish
}
