# shellcheck shell=bash
# Implements ./dev demo, and runs the demo as a test. Sourced by ./dev.

polyglot_source=examples/shop/polyglot

# option NAME ARGUMENT…: prints the value of --NAME, if it is there.
option() {
    local pattern=" --$1[= ]([a-z0-9]+)"
    if [[ " ${*:2}" =~ $pattern ]]; then echo "${BASH_REMATCH[1]}"; fi
}

is_polyglot() { [[ " $* " = *' --polyglot '* ]]; }

# Builds a shop that is not in Rust, if the arguments of the demo ask for one.
build_other_shop() {
    if is_polyglot "$@"; then
        need go node venv && "$polyglot_source/build" "$target/debug/polyglot-shop" >&2
        return
    fi
    case $(option clients "$@") in
        seata) need java && examples/shop/java/build "$target/debug/seata-shop" >&2 ;;
        dtm) need go && examples/shop/go/build "$target/debug/dtm-shop" >&2 ;;
    esac
}

# build_failed MODE DATABASE ARGUMENT…
build_failed() {
    say 'error: the demo could not be built'
    if [[ " ${*:3} " = *' --json '* ]]; then
        printf '{"database":"%s","mode":"%s","scenarios":0,"passed":0,"invariants_hold":false,"details":[{"name":"build","passed":false,"seconds":%d,"reason":"the demo could not be built"}]}\n' \
            "${2:-postgres}" "${1:-at}" "$SECONDS"
    fi
    return 1
}

need_checkout() {
    local language wanted=(postgres)
    local -A tools=([python]=venv [node]=node [go]=go [java]=java)
    for language in "${!tools[@]}"; do
        if [[ " $*" != *' --language'* || " $* " =~ \ --language[=\ ]$language\  ]]; then wanted+=("${tools[$language]}"); fi
    done
    need "${wanted[@]}"
}

checkout_demo() {
    local argument arguments=()
    for argument in "$@"; do [ "$argument" = --checkout ] || arguments+=("$argument"); done
    if [[ " $* " =~ \ (--help|-h)\  ]] ||
        { need_checkout "$@" && cargo build "${workspace[@]}" --bin={accede,checkout-example} >&2; }; then
        ACCEDE_TEST_DAEMON=$target/debug/accede ACCEDE_TEST_CHECKOUT=$target/debug/checkout-example \
            exec examples/checkout/run "${arguments[@]}"
    fi
    build_failed "$(option mode "$@")" postgres "$@"
}

# Runs the checkout if the shop has passed. With --json, one line has the results of both.
shop_then_checkout() {
    local mode result shop=(setpriv --pdeathsig TERM "$target/debug/shop-demo" "$@")
    mode=$(option mode "$@")
    # A trap would run only after the shop has ended. Without one, a signal ends this shell, and so the shop.
    trap - INT TERM HUP
    if [[ " $* " != *' --json '* ]]; then
        "${shop[@]}" && checkout_demo --mode "${mode:-at}"
    elif result=$(exec "${shop[@]}"); then
        checkout_demo --mode "${mode:-at}" --json --after "${result##*$'\n'}"
    else
        local status=$?
        [ -z "$result" ] || echo "$result"
        return "$status"
    fi
}

demo() {
    if [[ " $* " = *' --checkout '* ]]; then checkout_demo "$@"; return; fi
    local database mode programs=(--bin={accede,shop-{demo,order,stock,account,front}}) needed=''
    database=$(option database "$@") mode=$(option mode "$@")
    if [[ " $* " = *' --gateway '* ]]; then programs+=(--bin=shop-gateway); fi
    if [ -z "${ORDER_DATABASE_URL:-}" ] && [[ ! " $* " =~ \ (--help|-h|--stop|--order-database-url)[\ =] ]]; then
        needed=${database:-postgres}
    fi
    # If the user chose no database, mode or clients, fall back to SQLite when PostgreSQL cannot be installed.
    if [ -z "$database$mode$(option clients "$@")" ] && ! is_polyglot "$@" && [[ " $* " != *' --store '* ]] &&
        need && ! need "$needed"; then
        say 'Falling back to SQLite, which needs no database server.'
        needed=''
        set -- "$@" --database sqlite
    fi
    if need "$needed" && build_other_shop "$@" &&
        cargo build "${workspace[@]}" "${programs[@]}" >&2; then
        # The checkout needs PostgreSQL.
        if is_polyglot "$@" && [ "${database:-postgres}" = postgres ] &&
            [[ ! " $* " =~ \ (--help|-h|--version|-V|--keep|--scenario)[\ =] ]]; then
            shop_then_checkout "$@"
        else
            exec "$target/debug/shop-demo" "$@"
        fi
    else
        build_failed "$mode" "$database" "$@"
    fi
}

# Runs the demo, and checks that its JSON says that all scenarios ran and passed. Lints the polyglot
# shop too, with its default mode and database, because its linters are installed by its build.
demo_passes() {
    local database mode scenarios result lock
    database=$(option database "$@") mode=$(option mode "$@")
    case " $* " in
        *--scenario=*) scenarios=$(grep -o -- --scenario= <<<"$*" | wc -l) ;;
        *--cluster*) scenarios=5 ;;
        *--store*) scenarios=4 ;;
        *--gateway*) scenarios=6 ;;
        *--polyglot*) scenarios=8 ;;
        *'--clients dtm'*) scenarios=7 mode=tcc ;;
        *) scenarios=7 ;;
    esac
    # Two runs must not rebuild the services under each other.
    if is_polyglot "$@"; then exec {lock}>"$target/polyglot-shop.lock" && flock "$lock"; fi
    build_other_shop "$@" || return
    if is_polyglot "$@" && [ -z "$mode$database" ]; then
        examples/shop/polyglot/lint "$target/debug/polyglot-shop" || return
    fi
    result=$(env -u ORDER_DATABASE_URL -u STOCK_DATABASE_URL -u ACCOUNT_DATABASE_URL \
        "$target/debug/shop-demo" --json "$@" | tail -n 1) || { echo "$result"; return 1; }
    echo "$result"
    [[ $result =~ ^\{\"database\":\"${database:-postgres}\",\"mode\":\"${mode:-at}\",\"scenarios\":([0-9]+),\"passed\":([0-9]+),\"invariants_hold\":true,\"details\":\[.*\]\}$ ]] ||
        { say 'error: the last line is not the documented JSON'; return 1; }
    [ "${BASH_REMATCH[1]}" -ge "$scenarios" ] && [ "${BASH_REMATCH[1]}" = "${BASH_REMATCH[2]}" ]
}
