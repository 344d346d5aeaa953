# shellcheck shell=bash

# activate_environment DIRECTORY REQUIREMENTS: activates a virtual environment with exactly these
# packages. It is built again only if they or the interpreter have changed.
activate_environment() {
    local wanted
    wanted=$(python3 --version && cat "$2")
    export PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_ROOT_USER_ACTION=ignore
    if [ "$wanted" != "$(cat "$1/contents" 2>/dev/null)" ]; then
        python3 -m venv --clear "$1" || return
        "$1/bin/pip" install --quiet --no-compile --no-deps --requirement "$2" || return
        printf '%s\n' "$wanted" >"$1/contents"
    fi
    PATH=$1/bin:$PATH
}
