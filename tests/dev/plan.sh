# shellcheck shell=bash
# Implements the words that areas.sh is written in, and decides which steps a run takes. Sourced by ./dev.
#
# Each area is evaluated twice: to collect what to install and build, and then to run it.

planning=true
# The built test executables, and those that an area runs, keyed by DIR:TARGET.
declare -A executables=() planned=()
# Cargo's flags for the integration tests and programs that are needed, and for the unit tests.
targets=() unit_targets=()
# The names of the steps that this run takes, and of those that an earlier run of --slow has passed.
chosen=() passed_before=()
# What the words below say about the current step.
tier=usual start=step with='' after='' version='' server='' has_own_mariadb=false

alone() { start=step_alone "$@"; }

slow() { tier=slow "$@"; }

not_in_ci() { tier=not_in_ci "$@"; }

fewer() {
    while [[ $1 = *=* ]]; do
        if [ "$scope" != long ] && ! printenv "${1%%=*}" >/dev/null; then local -x "${1?}"; fi
        shift
    done
    "$@"
}

# Every step is in exactly one of the scopes ci and slow.
is_in_scope() {
    case $scope in
        usual) [ "$tier" != slow ] ;;
        ci) [ "$tier" = usual ] ;;
        slow) [ "$tier" != usual ] ;;
        long) true ;;
    esac
}

# task NAME COMMAND…
task() {
    local title="$1${version:+ $version}"
    local name="$area $title"
    if ! is_in_scope || [[ ${title,,} != *"${filter,,}"* ]]; then return 0; fi
    if has_passed_before "$name"; then
        if $planning; then passed_before+=("$name"); fi
    elif $planning; then
        chosen+=("$name")
        # shellcheck disable=SC2206 # Several words.
        wanted+=(${needs[$area]} $with)
    else
        "$start" "$name" ${after:+if_passed "$area $after"} "${@:2}"
        ran_any=true
    fi
}

# The executables are started directly, because cargo would lock the target directory, and could not pick one crate's
# unit tests without changing the features.
run_suite() (
    cd "${1%:*}" || return
    # Without the shared server's URL, the executable starts one of the kind that was asked for.
    if [ "${ACCEDE_TEST_SERVER:-}" = mysql ] || $has_own_mariadb; then unset ACCEDE_TEST_MARIADB_URL; fi
    if [ -n "${ACCEDE_TEST_POSTGRES:-}" ]; then
        unset ACCEDE_TEST_DATABASE_URL
        # pg_dump refuses a server that is newer than itself.
        PATH=$ACCEDE_TEST_POSTGRES/bin:$PATH
    fi
    # The guide compiles for minutes, so lower its priority: concurrent tests have timeouts.
    if [ "$area" = guide ]; then renice -n 5 -p "$BASHPID" >/dev/null; fi
    # After a test is renamed, a filter could select nothing, and the step would pass.
    if [ $# -gt 1 ] && [[ $("${executables[$1]}" --list "${@:2}") != *': test'* ]]; then
        echo "error: no test of $1 matches ${*:2}"
        return 1
    fi
    CARGO_MANIFEST_DIR=$PWD "${executables[$1]}" "${@:2}"
)

plan_executable() {
    local name=${1#*:}
    planned[$1]=1
    is_in_scope || return 0
    if [ "$name" = lib ]; then
        [[ ${unit_targets[*]} = *--lib* ]] || unit_targets+=(--lib)
    elif [[ $name =~ ^(accede|shop) ]]; then
        unit_targets+=("--bin=$name")
    else
        targets+=("--test=$name")
    fi
}

suite() {
    local executable=$1 filter=$filter matches
    shift
    if $planning; then plan_executable "$executable"; fi
    is_in_scope || return 0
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
    task "$executable${server:+ on $server}" run_suite "$executable" "$@"
}

demo_run() {
    local name="shop ${*//--scenario=*/}"
    targets+=(--bin=shop-{demo,order,stock,account,front,gateway})
    task "$(xargs <<<"${name//--/}")" demo_passes "$@"
}

client_run() { task "$*" clients/testing/with-proxy "clients/$1" "${@:2}"; }

checkout_run() { task "checkout ${*#--}" examples/checkout/run "$@"; }

chart_run() { task "$1" tests/kubernetes/run "$1"; }

# The tests' databases pile up, and each search for foreign keys opens all tables of the server. On a shared one, that
# comes to take seconds, which slows every later step and uses up the lock waits of branches.
own_mariadb() { has_own_mariadb=true "$@"; }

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
