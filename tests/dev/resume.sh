# shellcheck shell=bash
# Lets ./dev test --slow go on where it stopped. Sourced by ./dev.

# Each line: the id of the sources that were tested, and then a step's result, seconds and name. Newest last.
slow_results=$target/slow/results
# The id of the sources that this run tests. Empty unless it is a run of --slow.
tested_sources=''
# Whether a step that has passed with other sources counts too.
keep_passed=false
# The sources with which each step has passed, unless it has failed since.
declare -A passed_with=()

# Prints the id of a Git tree with the working tree's files, whether they are committed or not.
working_tree() (
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    cp -p "$(git rev-parse --git-path index)" "$scratch/index" || return
    export GIT_INDEX_FILE=$scratch/index
    git add --all && git write-tree
)

read_slow_results() {
    local sources result name
    [ -e "$slow_results" ] || return 0
    while read -r sources result _ name; do
        if [ "$result" != passed ]; then sources=''; fi
        if [ -n "$name" ]; then passed_with[$name]=$sources; fi
    done <"$slow_results"
}

# record_slow_result RESULT SECONDS NAME
record_slow_result() {
    if [ -n "$tested_sources" ]; then echo "$tested_sources $*" >>"$slow_results"; fi
}

has_passed_before() {
    local sources=${passed_with[$1]:-}
    [ -n "$sources" ] && { $keep_passed || [ "$sources" = "$tested_sources" ]; }
}

# if_passed STEP COMMAND…: keeps a step from passing with what an outdated run of the other has left behind.
if_passed() {
    read_slow_results
    if [ "$scope" = slow ] && ! has_passed_before "$1"; then
        say "error: this needs the step \"$1\", which has not passed with these sources; run that first"
        return 1
    fi
    "${@:2}"
}

# Says how many steps this run skips, and how many more it could.
explain_resumption() {
    local name outdated=0
    for name in "${chosen[@]}" "${passed_before[@]}"; do
        if [ "${passed_with[$name]:-$tested_sources}" != "$tested_sources" ]; then outdated=$((outdated + 1)); fi
    done
    say "Steps to run: ${#chosen[@]}. Skipped, because they have passed: ${#passed_before[@]} (see $slow_results)."
    [ "$outdated" -gt 0 ] || return 0
    if $keep_passed; then
        say "The sources have changed since $outdated of those passed."
    else
        say "The sources have changed since $outdated others passed. To skip them too, add --keep-passed."
    fi
}
