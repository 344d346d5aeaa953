# shellcheck shell=bash
# Implements ./dev test. Sourced by ./dev.

# Fails for a test executable that would silently never run.
every_executable_has_an_area() {
    local name
    for name in "${!executables[@]}"; do
        [ -n "${planned[$name]:-}" ] || { echo "error: $name is not assigned to an area; add it to tests/dev/areas.sh"; return 1; }
    done
}

# The other areas run the same tests, so CI checks only that no rename has left a filter of the basics without a match.
basics_select_tests() {
    # shellcheck disable=SC2317 # area_basics calls it.
    suite() { filters_match "$@"; }
    area_basics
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

# More generated cases, and more crashes of the log and the daemon.
look_harder() {
    # More seeds and statements for held sessions.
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
}

# Prints the report of AT's generated-statement test to stderr. With --json, a line for each database follows the result.
show_proof() {
    compgen -G "$logs/proof/*.txt" >/dev/null || return 0
    cat "$logs"/proof/*.txt >&2
    if $json; then cat "$logs"/proof/*.json; fi
}

# Chooses the steps of `areas`, and adds what they need to `wanted`.
plan_areas() {
    local area repeated
    for area in "${areas[@]}"; do "area_$area"; done
    planning=false
    mapfile -t wanted < <(printf '%s\n' "${wanted[@]}" | awk '!seen[$0]++')
    # Results and logs are kept by name, so one such step could hide the other's failure.
    repeated=$(printf '%s\n' "${chosen[@]}" | sort | uniq --repeated)
    [ -z "$repeated" ] || { say "error: two steps in tests/dev/areas.sh have the name $repeated"; return 1; }
}

setup() {
    local areas=("${all_areas[@]}") wanted=(linters shellcheck) filter='' only_executable=''
    plan_areas
    need "${wanted[@]}"
    say 'all dependencies are installed'
}

# areas_with DIR:TARGET: says which areas run this executable, or if none does, which areas there are.
areas_with() {
    local area its_areas=() planning=true
    local -A planned
    for area in "${all_areas[@]}"; do
        planned=()
        "area_$area"
        if [[ " ${!planned[*]} " = *" $1 "* ]]; then its_areas+=("$area"); fi
    done
    if [ ${#its_areas[@]} -gt 0 ]; then
        echo "name one of that executable's areas before it: ${its_areas[*]}"
    else
        echo "the areas are: basics ${all_areas[*]}"
    fi
}

read_test_arguments() {
    local argument words=()
    for argument in "$@"; do
        case $argument in
            --all | --slow | --long) [ "$scope" = usual ] || wrong_use 'choose one of --all, --slow and --long' ;;&
            --all) scope=ci ;;
            --slow | --long) scope=${argument#--} ;;
            --json) json=true ;;
            --list) only_lists=true ;;
            --keep-passed) keep_passed=true ;;
            -*) wrong_use "unknown option $argument" ;;
            *) words+=("$argument") ;;
        esac
    done
    if $keep_passed && [ "$scope" != slow ]; then wrong_use '--keep-passed needs --slow'; fi
    if $only_lists && $json; then wrong_use '--list cannot be combined with --json'; fi
    if [ ${#words[@]} -gt 0 ]; then
        [[ -v needs[${words[0]//[^a-z]/-}] ]] ||
            wrong_use "unknown area ${words[0]}; $(areas_with "${words[0]}")"
        # With --slow, such a word may also be part of a step's name.
        if [[ ${words[1]:-} =~ ^[^:\ ]+:[^:\ ]+$ && ($scope != slow || -d ${words[1]%:*}) ]]; then
            only_executable=${words[1]} words=("${words[0]}" "${words[@]:2}")
        fi
        [ ${#words[@]} -le 2 ] || wrong_use 'test accepts at most one area, one executable as DIR:TARGET and one filter'
        [ "$scope" != ci ] || wrong_use '--all cannot be combined with an area'
        areas=("${words[0]}") filter=${words[1]:-}
    elif [ "$scope" = usual ]; then
        areas=(basics)
    else
        areas=("${all_areas[@]}")
    fi
    # Keep the logs of one area while the next one runs.
    if [ "$scope" = slow ]; then logs=$target/slow/${words[0]:-all}; fi
}

nothing_matches() {
    local area=${areas[0]}
    if [ -n "$only_executable" ] && [ -z "${planned[$only_executable]:-}" ]; then
        say "error: ./dev test $area --list has no executable $only_executable; $(areas_with "$only_executable")"
    elif [ "$scope" = slow ] || [ -z "$filter" ]; then
        say "error: no step of $area matches \"${filter:-$only_executable}\"; --list prints the steps, with or without --slow"
    else
        say "error: no test of ${only_executable:-$area} has \"$filter\" in its name, which has the form module::function"
        say "To choose an executable instead, give its whole DIR:TARGET from ./dev test $area --list."
    fi
    exit 2
}

run_steps() {
    local area ran_any=false build_lints=false
    if $with_lints; then
        if can_lint_while_building; then build_lints=true; fi
        # The build needs none of them, and they take minutes on a new machine.
        step downloads need_downloads "${wanted[@]}"
        COMPILE_WITH_CLIPPY=$build_lints step build build_everything
    else
        step build build_for_chosen_steps
    fi
    wait_for_steps
    all_passed || return 0
    find_executables
    export ACCEDE_TEST_DAEMON=$target/debug/accede ACCEDE_TEST_PROOF=$logs/proof
    export ACCEDE_TEST_CHECKOUT=$target/debug/checkout-example
    # The unit tests of macros link the standard library dynamically.
    LD_LIBRARY_PATH=$(rustc --print target-libdir)${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}
    export LD_LIBRARY_PATH
    if $with_lints; then
        if $build_lints && clippy_has_compiled; then
            step lints lint_after_build
        else
            CARGO_INCREMENTAL=0 step_alone lints lint_code
        fi
        step doctests cargo test "${workspace[@]}" --doc --no-fail-fast
        step 'every executable has an area' every_executable_has_an_area
        step 'the basics select tests' basics_select_tests
    fi
    if [[ " ${wanted[*]} " = *' mariadb '* ]]; then start_databases; fi
    for area in "${areas[@]}"; do "area_$area"; done
    $ran_any || nothing_matches
}

run_tests() {
    local areas filter='' only_executable='' only_lists=false with_lints=false wanted=() status=0
    read_test_arguments "$@"
    if [ "$scope" = slow ]; then
        # A result is recorded by its step's name, so the step must run on the servers that the name says.
        unset ACCEDE_TEST_{SERVER,STORE,POSTGRES,MANAGED}
        tested_sources=$(working_tree)
        read_slow_results
    fi
    if [ "$scope" = long ]; then look_harder; fi
    if [ ${#areas[@]} -gt 1 ] && [[ $scope =~ ^(ci|long)$ ]]; then
        with_lints=true
        wanted+=(linters shellcheck)
    fi
    if $with_lints || [ "$scope" = slow ]; then export ACCEDE_TEST_NO_SKIPS=1; fi
    plan_areas
    if [ -n "$only_executable$filter" ] && [ -z "${chosen[*]}${passed_before[*]}" ]; then nothing_matches; fi
    if [ "$scope" = slow ]; then explain_resumption; fi
    if $only_lists; then
        [ ${#chosen[@]} = 0 ] || printf '%s\n' "${chosen[@]}"
        return
    fi
    need_packages "${wanted[@]}"
    if $with_lints; then install_clippy; else need_downloads "${wanted[@]}"; fi
    need_versions "${wanted[@]}"

    begin_steps
    if [ ${#chosen[@]} -gt 0 ]; then run_steps; fi
    finish || status=1
    stop_databases
    if [ "$scope" = long ]; then show_proof; fi
    return "$status"
}
