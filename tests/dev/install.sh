# shellcheck shell=bash
# Installs missing dependencies. Sourced by ./dev.

# Runs a command as root; fails when that is not possible.
as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; return; fi
    command -v sudo >/dev/null || return 1
    if [ -t 0 ]; then sudo "$@"; else sudo -n "$@"; fi
}

has() { PATH=$PATH:/usr/sbin command -v "$1" >/dev/null; }

# Prints the Debian packages that this system lacks for one named dependency.
missing_packages() {
    case $1 in
        cc) has cc || echo gcc libc6-dev ;;
        postgres) has initdb || compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || echo postgresql ;;
        # Only the server's binaries, so that no system service is started.
        mariadb)
            { has mariadbd && has mariadb-install-db && has my_print_defaults; } ||
                echo mariadb-server-core mariadb-client-core
            ;;
        mariadb-dump) has mariadb-dump || echo mariadb-client ;;
        galera) [ -e /usr/lib/galera/libgalera_smm.so ] || echo galera-4 ;;
        chromium) has chromium || has chromium-browser || has google-chrome || echo chromium ;;
        ip) has ip || echo iproute2 ;;
        faketime) [ -n "$(find /usr/lib* -maxdepth 2 -name faketime)" ] || echo libfaketime ;;
        venv | zig) python3 -c 'import ensurepip' 2>/dev/null || echo python3-venv ;;
        libpq) has pg_config && [ -e "$(pg_config --includedir 2>/dev/null)/libpq-fe.h" ] || echo libpq-dev ;;
        # To build mysqlclient, which has no wheels for Linux.
        libmariadb)
            pkg-config --exists libmariadb 2>/dev/null || echo libmariadb-dev pkg-config
            [ -e "$(python3 -c 'import sysconfig; print(sysconfig.get_path("include"))')/Python.h" ] || echo python3-dev
            ;;
        pip) python3 -m pip --version >/dev/null 2>&1 || echo python3-pip ;;
        librdkafka)
            { has c++ && has make; } || echo g++ make
            pkg-config --exists openssl 2>/dev/null || echo libssl-dev pkg-config
            ;;
        python) has python3 || echo python3 ;;
        musl) has musl-gcc || echo musl-tools ;;
        cross-*)
            local machine=${1#cross-}
            has "qemu-$machine" || echo qemu-user
            has "$machine-linux-gnu-objcopy" || echo "binutils-${machine/_/-}-linux-gnu"
            ;;
        # OpenSSL's build needs modules that perl-base lacks.
        perl) perl -MFindBin -MIPC::Cmd -e '' 2>/dev/null || echo perl ;;
        curl | git | jq | mmdebstrap | pgbouncer | pipx | shellcheck) has "$1" || echo "$1" ;;
    esac
}

install_packages() {
    say "installing $* …"
    has apt-get && as_root apt-get update -q >&2 &&
        as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" >&2 &&
        return
    say "error: could not install the packages; on Debian, run: apt-get install $*"
    return 1
}

# With rustup, the commands exist even if their components are missing.
install_clippy() {
    { cargo fmt --version && clippy-driver --version; } &>/dev/null || rustup component add rustfmt clippy >&2
}

install_linters() {
    install_clippy || return
    ! has cargo-deny || return 0
    say 'installing cargo-deny …'
    # Building it takes minutes.
    if has micromamba && micromamba create -q -y -p "$target/tools" -c conda-forge cargo-deny >&2; then return; fi
    cargo install --locked --root "$target/tools" cargo-deny >&2
}

# from_conda_forge DIRECTORY PACKAGE…: installs exactly these packages in that directory.
from_conda_forge() {
    local directory=$1 conda
    shift
    [ "$(cat "$directory/contents" 2>/dev/null)" != "$*" ] || return 0
    conda=$(command -v micromamba || command -v mamba || command -v conda) || {
        say "error: micromamba was not found. The tests need it, or mamba or conda, to install $*."
        say 'Install it as https://mamba.readthedocs.io describes, and put it on the PATH.'
        return 1
    }
    say "installing $* …"
    rm -rf "$directory"
    "$conda" create -q -y -p "$directory" --override-channels -c conda-forge "$@" >&2 ||
        { say "error: could not install $* from conda-forge"; return 1; }
    echo "$*" >"$directory/contents"
}

# from_crates_io NAME VERSION: installs a program in target/NAME, unoptimized because that is several times sooner.
from_crates_io() {
    ! grep -qsF "$1 $2 " "$target/$1/.crates.toml" || return 0
    say "installing $1 $2 …"
    # A program's own debug profile may optimize its dependencies.
    CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 cargo install --locked --debug --root "$target/$1" \
        --config 'profile.dev.package."*".opt-level=0' "$1@$2" >&2
}

install_zig() (
    # shellcheck source=/dev/null # It is checked by itself.
    . clients/python/tests/environment.sh
    activate_environment "$target/zig" coordinator/packaging/cross-requirements.txt >&2
)

with_zig() { PATH=$target/zig/bin:$PATH "$@"; }

# postgres_folder VERSION: root runs PostgreSQL as another user, who may have no access to target/.
postgres_folder() {
    if [ "$(id -u)" = 0 ]; then echo "/opt/accede-tests/postgres-$1"; else echo "$target/postgres-$1"; fi
}

install_mysql() {
    from_conda_forge "$target/mysql-$1/conda" "mysql-server=$1" &&
        tests/servers/scripts/mysql-server install "$target/mysql-$1" >&2
}

# at_least NAME OLDEST URL COMMAND…: fails unless the command prints this version or a later one.
at_least() {
    local found
    found=$("${@:4}" 2>/dev/null | grep -oE -m 1 '[0-9]+(\.[0-9]+)*' | head -n 1) || true
    printf '%s\n' "$2" "$found" | sort --version-sort --check=quiet && return
    say "error: this needs $1 $2 or later, but found ${found:-none}."
    say "Debian 12 has only an older one; install it from $3, and put it first on the PATH."
    return 1
}

need_packages() {
    local name packages
    has cargo || { say 'error: cargo was not found; install Rust from https://rustup.rs'; return 1; }
    mapfile -t packages < <(for name in cc "$@"; do missing_packages "$name"; done | tr ' ' '\n' | sort -u)
    [ ${#packages[@]} = 0 ] || install_packages "${packages[@]}"
}

need_downloads() {
    local name
    for name in "$@"; do
        case $name in
            mysql) tests/servers/scripts/mysql-server install "$ACCEDE_MYSQL" >&2 ;;
            mysql-*) install_mysql "${name#*-}" ;;
            postgres-*) (umask 022 && from_conda_forge "$(postgres_folder "${name#*-}")" "postgresql=${name#*-}") ;;
            nats | rabbitmq | kafka | redis | prometheus | zookeeper)
                tests/servers/scripts/broker-server install "$name" >&2
                ;;
            linters) install_linters ;;
            helm) from_conda_forge "$target/helm" kubernetes-helm=4.2.0 ;;
            compose) from_conda_forge "$target/compose" docker-compose=5.5.1 ;;
            etcd) from_conda_forge "$target/etcd" etcd=3.4.16 ;;
            nginx) from_conda_forge "$target/nginx" nginx=1.31.1 ;;
            rnacos) from_crates_io rnacos 0.8.8 ;;
            cargo-deb) from_crates_io cargo-deb 3.8.0 ;;
            zig) install_zig ;;
            api-server) from_conda_forge "$target/kubernetes" kubernetes-{server,client}=1.34.3 etcd=3.4.16 ;;
        esac || return
    done
}

need_versions() {
    local name
    for name in "$@"; do
        case $name in
            venv | pip) at_least Python 3.15 https://www.python.org/downloads python3 --version ;;
            node) at_least Node.js 26 https://nodejs.org node --version ;;
            go) at_least Go 1.27 https://go.dev/dl go version ;;
            java)
                at_least Java 25 https://adoptium.net javac -version &&
                    at_least Maven 3.10 https://maven.apache.org mvn --batch-mode --version
                ;;
        esac || return
    done
}

# need NAME…: installs Debian packages on the system, and everything else below target/. Silent when
# nothing is missing. Versions come last, so that everything else is installed even if one is too old.
need() { need_packages "$@" && need_downloads "$@" && need_versions "$@"; }
