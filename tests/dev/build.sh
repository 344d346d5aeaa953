# shellcheck shell=bash
# The debug build that the demo, the tests and the quick package share. Sourced by ./dev.

# With tests/features among the selected packages, each crate has the same features, whatever else is selected.
shared_build=(--locked --config 'build.rustc-wrapper="tests/dev/rustc-wrapper"' --config tests/dev/optimized.toml
    --package accede-features)
workspace=("${shared_build[@]}" --workspace)
# The brokers' clients take minutes to compile, and Kafka's needs a C++ compiler, so only their own tests get them.
all_brokers=(--features 'accede-brokers/all,accede-brokers/kafka-tls')

# What the chosen steps need: test executables as DIR:TARGET, and programs by their names.
declare -A to_build=()
# The paths of the built test executables, keyed by DIR:TARGET.
declare -A executables=()

# package_in DIR
package_in() { sed -n '/^name = /{s/.*"\(.*\)"/\1/p;q}' "$1/Cargo.toml"; }

# compile COMMAND ARGUMENT…: runs Cargo, and keeps its list of executables.
compile() { cargo "$@" --message-format=json-render-diagnostics >>"$logs/artifacts.json"; }

build_broker_tests() { compile build "${shared_build[@]}" --package accede-brokers "${all_brokers[@]}" --tests; }

build_everything() {
    compile build "${workspace[@]}" --bins --tests --examples --keep-going --timings
    build_broker_tests
}

build_for_chosen_steps() {
    local name targets=() unit_tests=() libraries=() has_brokers=false
    for name in "${!to_build[@]}"; do
        case $name in
            rm-agent/brokers:*) has_brokers=true ;;
            *:lib) unit_tests+=(--package "$(package_in "${name%:*}")") libraries=(--lib) ;;
            # Only programs have hyphens in their names.
            *:accede | *:*-*) unit_tests+=(--package "$(package_in "${name%:*}")" "--bin=${name#*:}") ;;
            *:*) targets+=("--test=${name#*:}") ;;
            *) targets+=("--bin=$name") ;;
        esac
    done
    [ ${#targets[@]} = 0 ] || compile build "${workspace[@]}" "${targets[@]}"
    [ ${#unit_tests[@]} = 0 ] || compile test --no-run "${shared_build[@]}" "${unit_tests[@]}" "${libraries[@]}"
    if $has_brokers; then build_broker_tests; fi
}

find_executables() {
    local folder kind name path
    while IFS='|' read -r folder kind name path; do
        if [ "$kind" = lib ] || [ "$kind" = proc-macro ]; then name=lib; fi
        executables[${folder#"$PWD"/}:$name]=$path
    done < <(sed -nE 's#.*"manifest_path":"([^"]*)/Cargo.toml","target":\{"kind":\["([^"]*)"\][^}]*"name":"([^"]*)".*"test":true\},"features".*"executable":"([^"]*)".*#\1|\2|\3|\4#p' \
        "$logs/artifacts.json")
}
