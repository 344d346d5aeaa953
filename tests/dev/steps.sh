# shellcheck shell=bash
# Runs steps in parallel, each with its own log, and reports the results. Sourced by ./dev.

# How many steps run at a time. Two keep two cores busy.
width=2
# The process groups of the running steps.
running=()
# The names of all steps that were started.
started=()

# pause SECONDS: polling with the program sleep would take a few percent of two cores.
pause() { read -rt "$1" -u "$silent_pipe" || true; }

# A second run would delete the logs and results of the first, whose steps would then be reported as failed.
lock_logs() {
    mkdir -p "$(dirname "$logs")"
    exec {logs_lock}>"$logs.lock"
    flock --nonblock "$logs_lock" && return
    say "error: another run of ./dev keeps its logs in $logs; wait until it has ended, or use a second clone"
    return 1
}

begin_steps() {
    lock_logs
    exec {silent_pipe}<> <(:)
    rm -rf "$logs"
    mkdir -p "$logs"
    # Each line: result, seconds, CPU seconds and name, in the order in which the steps ended.
    results=$logs/results
    : >"$results"
}

stop_steps() {
    local group
    for group in "${running[@]}"; do kill -TERM -- "-$group" 2>/dev/null || true; done
}

log_of() { printf '%s/%s.log' "$logs" "${1//[^a-zA-Z0-9]/-}"; }

# The first failures, wherever they are in the log, and then its end.
show_failure() {
    say "--- failures in $1 ---"
    grep -nE -A 8 '^[Ee]rror|panicked at|^---- .* ----$|reason:' "$1" | head -n 100 >&2 || true
    say '--- last lines of the log ---'
    tail -n 20 "$1" >&2
    say '---'
    # A linker that ran out of space seldom says so.
    if [ "$(df -Pk "$target" | awk 'NR == 2 { print $4 }')" -lt $((2 * 1024 * 1024)) ]; then
        say "the disk that holds $target is nearly full; ./dev test --all needs about 10 GiB"
    fi
}

# In seconds.
time_limit() {
    if [ "$scope" = long ]; then
        echo $((3 * 3600))
    elif [ "$scope" = slow ]; then
        echo $((90 * 60))
    elif [[ $1 =~ ^(build|downloads|doctests|lints)$|^(guide|packages) ]]; then
        # These compile, which takes long on a small machine.
        echo 3600
    else
        echo 1200
    fi
}

# show_progress NAME SECONDS: a running step, with the last line of its log.
show_progress() {
    local last
    last=$(tail -n 1 "$(log_of "$1")" | tr -cd '[:print:]' | sed 's/^ *//; s/ (\/.*//' | cut -c 1-60)
    say "$(printf '%-8s %-64s %4d s  %s' running "$1" "$2" "$last")"
}

# cpu_seconds PID: the CPU time of the processes that it has waited for. The shared database servers are not among them.
cpu_seconds() {
    sed 's/.*) //' "/proc/$1/stat" | awk -v ticks="$(getconf CLK_TCK)" '{ print int(($14 + $15) / ticks) }'
}

# result_row RESULT SECONDS CPU_SECONDS NAME
result_row() { printf '%-8s %-64s %4d s %5d s CPU\n' "$1" "$4" "$2" "$3"; }

# The body of a step, in a process group of its own.
run_step() {
    local name=$1 began=$SECONDS result=passed limit work interval=60 shown=$SECONDS pid=$BASHPID cpu
    shift
    limit=$(time_limit "$name")
    if [ "$name" = build ]; then interval=15; fi
    {
        # A test's own database server may still be shutting down when the next run begins.
        exec {logs_lock}>&-
        "$@"
    } >"$(log_of "$name")" 2>&1 </dev/null &
    work=$!
    while kill -0 "$work" 2>/dev/null && [ $((SECONDS - began)) -lt "$limit" ]; do
        pause 0.2
        if [ $((SECONDS - shown)) -ge "$interval" ]; then
            shown=$SECONDS
            show_progress "$name" $((SECONDS - began))
        fi
    done
    if kill -0 "$work" 2>/dev/null; then
        result=FAILED
        echo "error: timed out after $((limit / 60)) minutes" >>"$(log_of "$name")"
    else
        wait "$work" || result=FAILED
    fi
    cpu=$(cpu_seconds "$pid")
    echo "$result $((SECONDS - began)) $cpu $name" >>"$results"
    record_slow_result "$result" $((SECONDS - began)) "$name"
    result_row "$result" $((SECONDS - began)) "$cpu" "$name" >&2
    # The run may be stopped before it shows its failures at the end.
    if [ "$result" = FAILED ]; then grep -m 5 -A 3 'panicked at\|^[Ee]rror' "$(log_of "$name")" >&2 || true; fi
    # Whatever the step has left running ends with it.
    kill -TERM 0
}

# Waits until at most so many steps run.
wait_for_steps() {
    local group alive
    while [ ${#running[@]} -gt "${1:-0}" ]; do
        pause 0.1
        alive=()
        for group in "${running[@]}"; do
            if kill -0 "$group" 2>/dev/null; then alive+=("$group"); fi
        done
        running=("${alive[@]}")
    done
}

# step NAME COMMAND…: starts it as soon as there is room.
step() {
    wait_for_steps $((width - 1))
    say "started  $1"
    started+=("$1")
    set -m
    run_step "$@" &
    set +m
    disown
    running+=("$!")
}

# The same, with no other step beside it.
step_alone() {
    wait_for_steps
    step "$@"
    wait_for_steps
}

# Call it when no step runs. One that was killed has written no result, and has failed.
all_passed() {
    local name ended
    ended=$(cut -d ' ' -f 4- "$results")
    for name in "${started[@]}"; do
        grep -qxF -- "$name" <<<"$ended" || echo "FAILED 0 0 $name" >>"$results"
    done
    ! grep -q ^FAILED "$results"
}

# Waits for all steps. Shows what failed and a table; with --json, those go to stderr and one line to stdout.
finish() {
    wait_for_steps
    local passed=true verdict=passed rows='' result seconds cpu total_cpu=0 name reason table
    all_passed || passed=false verdict=FAILED
    while read -r result seconds cpu name; do
        total_cpu=$((total_cpu + cpu))
        reason=''
        if [ "$result" = FAILED ]; then
            reason="see $(log_of "$name")"
            show_failure "$(log_of "$name")"
        fi
        rows+=$(printf '%s{"name":"%s","result":"%s","seconds":%d,"cpu_seconds":%d,"reason":"%s"}' \
            "${rows:+,}" "$name" "${result,,}" "$seconds" "$cpu" "$reason")
    done <"$results"
    table=$(
        echo 'The slowest steps, and all failed steps:'
        { sort -k2,2nr "$results" | awk 'NR <= 10 || $1 == "FAILED"'; echo "$verdict $SECONDS $total_cpu total"; } |
            while read -r result seconds cpu name; do result_row "$result" "$seconds" "$cpu" "$name"; done
    )
    if $json; then
        say "$table"
        printf '{"passed":%s,"seconds":%d,"steps":[%s]}\n' "$passed" "$SECONDS" "$rows"
    else
        printf '%s\n' "$table"
    fi
    $passed
}
