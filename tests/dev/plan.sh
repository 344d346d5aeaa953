# shellcheck shell=bash
# Implements the words that areas.sh is written in, and decides which steps a run takes. Sourced by ./dev.
#
# Each area is evaluated twice: to collect what to install and build, and then to run it.

planning=true
# The test executables that belong to an area, keyed by DIR:TARGET.
declare -A planned=()
# The names of the steps that this run takes, and of those that an earlier run of --slow has passed.
chosen=() passed_before=()
# What the words below say about the current step.
tier=usual start=step with='' builds='' after='' version='' server='' is_bare=false

alone() { start=step_alone "$@"; }

bare() { is_bare=true "$@"; }

slow() { tier=slow "$@"; }

long() { tier=long "$@"; }

not_in_ci() { tier=not_in_ci "$@"; }

# partly_in_ci 'FILTER…' STEP…: the step's own arguments may skip tests, but not select any.
partly_in_ci() {
    local rest tier_of_rest=$tier
    read -ra rest <<<"$1"
    "${@:2}" "${rest[@]/#/--skip=}"
    if [ "$tier" = usual ]; then tier_of_rest=not_in_ci; fi
    tier=$tier_of_rest version=rest "${@:2}" "${rest[@]}"
}

only_in_area() { tier=only_in_area "$@"; }

fewer() {
    while [[ $1 = *=* ]]; do
        if [ "$scope" != long ] && ! printenv "${1%%=*}" >/dev/null; then local -x "${1?}"; fi
        shift
    done
    "$@"
}

# No step is in both of the scopes ci and slow.
is_in_scope() {
    case $scope in
        usual) [[ $tier =~ ^(usual|not_in_ci|only_in_area)$ ]] ;;
        ci) [ "$tier" = usual ] ;;
        slow) [[ $tier =~ ^(slow|not_in_ci)$ ]] ;;
        long) [ "$tier" != only_in_area ] ;;
    esac
}

# task NAME COMMAND…
task() {
    local title="$1${version:+ $version}"
    local name="$area $title" needed servers=${needs[$area]}
    if $is_bare; then servers=''; fi
    if [ -n "$only_executable" ] && [ "$builds" != "$only_executable" ]; then return 0; fi
    if ! is_in_scope || [[ ${title,,} != *"${filter,,}"* ]]; then return 0; fi
    if has_passed_before "$name"; then
        if $planning; then passed_before+=("$name"); fi
    elif $planning; then
        chosen+=("$name")
        # shellcheck disable=SC2206 # Several words.
        wanted+=($servers $with)
        for needed in $builds ${servers:+accede accede-test-servers}; do to_build["$needed"]=1; done
    else
        "$start" "$name" ${after:+if_passed "$area $after"} "${@:2}"
        ran_any=true
    fi
}

# filters_match DIR:TARGET ARGUMENT…: after a test is renamed, a filter could select nothing, and its step would pass.
filters_match() {
    local tests argument previous=''
    tests=$("${executables[$1]}" --list "${@:2}")
    for argument in "${@:2}"; do
        if [[ $tests != *': test'* || ($argument != -* && $previous != --skip && $tests != *"$argument"*) ]]; then
            echo "error: no test of $1 matches $argument in: ${*:2}"
            return 1
        fi
        previous=$argument
    done
}

# The executables are started directly, because cargo would lock the target directory.
run_suite() (
    cd "${1%:*}" || return
    # Without the shared server's URL, the executable starts one of the kind that was asked for.
    if [ "${ACCEDE_TEST_SERVER:-}" = mysql ]; then unset ACCEDE_TEST_MARIADB_URL; fi
    if [ -n "${ACCEDE_TEST_POSTGRES:-}" ]; then
        unset ACCEDE_TEST_DATABASE_URL
        # pg_dump refuses a server that is newer than itself.
        PATH=$ACCEDE_TEST_POSTGRES/bin:$PATH
    fi
    # The guide compiles for minutes, so lower its priority: concurrent tests have timeouts.
    if [ "$area" = guide ]; then renice -n 5 -p "$BASHPID" >/dev/null; fi
    filters_match "$@" || return
    CARGO_MANIFEST_DIR=$PWD "${executables[$1]}" "${@:2}"
)

suite() {
    local executable=$1 filter=$filter matches
    shift
    planned[$executable]=1
    if ! is_in_scope || [ "${only_executable:-$executable}" != "$executable" ]; then return 0; fi
    # --slow records whole steps, so its filter selects those. Otherwise it selects the tests in them.
    if [ -n "$filter" ] && [ "$scope" != slow ]; then
        if ! $planning; then
            mapfile -t matches < <("${executables[$executable]}" --list "$@" | sed -n 's/: test$//p' | grep -F -- "$filter")
            [ ${#matches[@]} -gt 0 ] || return 0
            if [[ " $* " = *' --ignored '* ]]; then matches+=(--ignored); fi
            set -- --exact "${matches[@]}"
        fi
        filter=''
    fi
    builds=$executable task "$executable${server:+ on $server}" run_suite "$executable" "$@"
}

shop_programs='shop-demo shop-order shop-stock shop-account shop-front shop-gateway'

demo_run() {
    local name="shop ${*//--scenario=*/}"
    builds=$shop_programs task "$(xargs <<<"${name//--/}")" demo_passes "$@"
}

client_run() { task "$*" clients/testing/with-proxy "clients/$1" "${@:2}"; }

rust_scenarios() {
    builds=accede-scenarios task "scenarios in Rust" clients/testing/with-proxy clients/testing/scenarios/rust/play "$@"
}

checkout_run() { builds=checkout-example task "checkout ${*#--}" examples/checkout/run "$@"; }

chart_run() { task "$1" tests/kubernetes/run "$1"; }

on_mysql() { server=MySQL ACCEDE_TEST_SERVER=mysql "$@"; }

# on_older_mysql VERSION …: the reports of AT's proof are those from Debian's servers, so the others write elsewhere.
on_older_mysql() {
    server="MySQL $1" with=mysql-$1 ACCEDE_MYSQL=$target/mysql-$1 ACCEDE_TEST_SERVER=mysql \
        ACCEDE_TEST_PROOF=$logs/proof-mysql-$1 "${@:2}"
}

# on_postgres VERSION …
on_postgres() {
    server="PostgreSQL $1" with=postgres-$1 ACCEDE_TEST_POSTGRES=$(postgres_folder "$1") \
        ACCEDE_TEST_PROOF=$logs/proof-postgres-$1 "${@:2}"
}

managed() {
    if ! $planning && [ ! -d "$logs/tls" ]; then
        "$ACCEDE_TEST_DAEMON" tls create "$logs/tls" --members localhost >/dev/null
    fi
    ACCEDE_TEST_MANAGED=$logs/tls PGPASSWORD=secret "$@"
}
