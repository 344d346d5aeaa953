# shellcheck shell=bash
# Assigns the tests to areas, and lists the dependencies of each area. Sourced by ./dev.
#
# A step is one of these, which plan.sh implements:
#
#   suite DIR:TARGET [ARGUMENT…]      a test executable; TARGET is lib, a binary name or a test name
#   demo_run ARGUMENT…                a run of the shop's demo
#   client_run SCRIPT [ARGUMENT…]     a script in clients/, run beside a database, a proxy and coordinators
#   rust_scenarios PARTNER [OPTION…]  the packages' scenarios, with the Rust service alone or with a package's
#   checkout_run ARGUMENT…            a run of the crash test in examples/checkout
#   chart_run SUITE                   a suite of tests/kubernetes
#   task NAME COMMAND…                anything else
#
# These may come before it:
#
#   version=TEXT                      is added to its name, which must be unique
#   with='NAME…'                      what it needs installed, besides what its area needs
#   builds='NAME…'                    the test executables (DIR:TARGET) and programs that a task needs, besides accede
#   after=NAME                        it tests the files that this earlier task of its area has built
#   slow                              only --slow and --long run it
#   not_in_ci                         the same, but it also runs with its area
#   partly_in_ci 'FILTER…'            the suite's tests that match these form a second step, which is not_in_ci
#   only_in_area                      it runs only with its area, because a slow step includes it
#   long                              only --long runs it, because other steps cover each of its parts
#   bare                              it needs neither the daemon nor what its area needs
#   alone                             no other step runs beside it, because it compiles or depends on timing
#   fewer VARIABLE=NUMBER…            it generates this many cases instead of the test's default, except with --long
#   on_mysql, on_older_mysql VERSION  MySQL replaces MariaDB
#   on_postgres VERSION               conda-forge's PostgreSQL replaces Debian's
#   managed                           PostgreSQL requires TLS and SCRAM, and its role is no superuser
#
# Long steps come first, so that no core is idle at the end.

all_areas=(guide packages compat agent system proxy brokers databases adapters browser coordinator client demo matrix
    release kubernetes cluster)

declare -A needs=(
    [basics]='postgres mariadb curl' [proxy]='postgres mariadb curl ip'
    [coordinator]='' [client]='' [cluster]='postgres mariadb curl'
    [agent]='postgres mariadb' [system]='postgres mariadb curl ip' [demo]='postgres'
    [compat]='postgres mariadb java go pip'
    [packages]='postgres mariadb mysql curl git venv node go java libpq libmariadb nginx pgbouncer'
    [databases]='postgres mariadb mysql galera pgbouncer curl ip'
    [adapters]='postgres mariadb'
    [brokers]='postgres mariadb librdkafka java nats rabbitmq kafka redis zookeeper'
    [browser]='postgres mariadb chromium prometheus'
    [guide]='postgres curl git venv pipx node compose'
    [matrix]='postgres mariadb redis ip faketime java'
    [kubernetes]='postgres ip venv helm'
    [release]='postgres mariadb curl git jq librdkafka'
)

# What ./dev test runs without an area: every mode, a daemon, a cluster and the proxy. The other areas have the same
# tests, with more generated cases.
area_basics() {
    fewer ACCEDE_TEST_{KILLS=5,POWER_LOSSES=5} suite tests/system:system five_modes:: mixed_modes:: one_phase:: saga:: \
        tcc:: three_phase:: messages:: crash:: survives_power_losses services::locks::
    fewer ACCEDE_TEST_STATEMENTS=50 suite rm-agent:lib accepted_random_statements_ phase_one:: agent::tests::
    suite tests/system:proxy branches:: xa:: held::commit:: mysql::transactions::
    suite coordinator/server:server
    fewer ACCEDE_TEST_CASES=8 suite coordinator/core:lib
    bare suite rm-agent/at:lib
    suite tm-client:client
    alone suite tests/system:cluster clients_follow_the_leader_ survive_a_failover:: replacing_the_leader_
}

area_coordinator() {
    suite coordinator/core:lib
    suite coordinator/core:stories --skip small_worlds::
    suite coordinator/log:lib
    suite coordinator/log:log
    suite coordinator/store:lib
    suite coordinator/server:lib
    suite coordinator/server:server
    suite coordinator/server:https
    suite coordinator/cli:accede
    suite coordinator/cli:serve
    suite coordinator/cli:docs
    suite coordinator/console:lib
    suite coordinator/explain:lib
    suite proto:lib
    suite proto:protobuf
    suite shared/connect:lib
    suite shared/writes:lib
    suite proto/dtm:lib
    suite proto/seata:lib
}

area_client() {
    suite shared/link:lib
    suite shared/link:propagation
    suite shared/link:session
    suite tm-client:lib
    suite tm-client:client
}

agent_suite() { fewer ACCEDE_TEST_STATEMENTS=100 ACCEDE_TEST_PAIRS=60 suite rm-agent:lib "$@"; }

area_agent() {
    local proxied=(random_prepared_ random_texts_through_ proof::interleaved::)
    version='on postgres' RUST_TEST_THREADS=3 agent_suite postgres:: --skip bouncer::
    version='on mariadb' RUST_TEST_THREADS=3 agent_suite mariadb:: \
        --skip galera:: "${proxied[@]/#/--skip=}"
    RUST_TEST_THREADS=3 agent_suite --skip={postgres,mariadb,bouncer}::
    # The steps above run the same generators on the library, whose code the proxy shares.
    version='through the proxy' agent_suite "${proxied[@]}"
    bare suite rm-agent/at:lib
    suite rm-agent:agent
    suite rm-agent:sqlite_statements
    suite rm-agent/testkit:lib
    partly_in_ci sagas::correct_ suite rm-agent/testkit:testkit
}

proxy_suites() {
    # Many of these wait for a search's patience or a lock timeout.
    RUST_TEST_THREADS=3 partly_in_ci 'dev:: growth:: schema::dumps:: searches::xa_on_mariadb::' \
        suite tests/system:proxy --skip={bouncer,copies,held,mysql,rush,standby}::
    # The held sessions' tests mostly wait, for timeouts and for processes to restart.
    version=held RUST_TEST_THREADS=4 suite tests/system:proxy held:: --skip held::bank::
    version='held, with kills' RUST_TEST_THREADS=3 suite tests/system:proxy held::bank::
}

area_proxy() {
    if [[ $scope =~ ^(slow|long)$ ]]; then local -x ACCEDE_TEST_ALL_KILLS=1; fi
    version='on MariaDB' suite tests/system:proxy mysql::
    # CI runs these on PostgreSQL 18, in the area "databases".
    not_in_ci proxy_suites
    version=copies with=redis RUST_TEST_THREADS=5 not_in_ci suite tests/system:proxy copies:: --skip copies::copy_on_
    version='a copy' suite tests/system:proxy copies::copy_on_
    version=memory slow alone suite tests/system:proxy held::memory:: --ignored --nocapture
    # Its orders must end within the default timeouts.
    version='short rush' fewer ACCEDE_TEST_APPLICATIONS=1 suite tests/system:proxy rush::proxy_on_postgres
    version=rushes RUST_TEST_THREADS=1 not_in_ci suite tests/system:proxy rush::
    version='with a standby' suite tests/system:proxy standby::
    bare suite proxy:lib
    bare suite proxy/wire:lib
}

area_system() {
    # Many of these wait for a lock timeout or an election.
    RUST_TEST_THREADS=4 suite coordinator/store:store --skip pgbouncer::
    local system=(fewer ACCEDE_TEST_{KILLS=15,POWER_LOSSES=15,OPEN=20000} suite tests/system:system)
    RUST_TEST_THREADS=3 partly_in_ci 'moving:: resets:: retention:: services::restore:: typed_urls::' \
        "${system[@]}" --skip bouncer::
    local raw_frames=(--skip={on_java,on_go,on_python,on_etcd,on_rnacos}:: --skip in_minutes_)
    partly_in_ci 'seata::applications:: seata::large::' suite tests/system:compat "${raw_frames[@]}"
    # The same with the daemon's log in a database, except for the tests of its files.
    version='on a store' ACCEDE_TEST_STORE=postgres ACCEDE_TEST_KILLS=50 RUST_TEST_THREADS=3 slow "${system[@]}" \
        --skip={archive,bouncer,bounds,moving,power_loss,pressure,secret_variables,services::restore}::
    version='on a store' ACCEDE_TEST_STORE=postgres slow suite tests/system:compat "${raw_frames[@]}" \
        --skip a_hundred_thousand_uuids
}

# on_store FILTER…: the cluster's tests with the log in a database. They mostly wait.
on_store() {
    version='on a store' RUST_TEST_THREADS=4 suite tests/system:cluster "$@"
    version='on a store, the rest' with=mariadb-dump RUST_TEST_THREADS=4 slow suite tests/system:cluster "$@" --ignored
}

# The three simulators select the same packages, so that they share one optimized build.
with_planted_bugs=(--profile sim --locked --package=accede-{core,sim,raft-sim} --features planted-bugs)

simulated_transactions() {
    # Naming a test switches on the features that the other two have from their dev-dependencies.
    cargo build "${with_planted_bugs[@]}" --bin accede-sim --test stories
    "$target/sim/accede-sim" --planted
}

# Simulates Raft and a store on many seeds, and checks that both simulators detect the log's deliberate bugs.
simulated_clusters() {
    local run=(cargo test "${with_planted_bugs[@]}" --test={raft,store}_sim)
    ACCEDE_TEST_RAFT_SEEDS=0..1000 ACCEDE_TEST_STORE_SEEDS=0..1000 "${run[@]}"
    "${run[@]}" -- --ignored
}

area_cluster() {
    bare suite tests/raft-sim:raft_sim
    bare suite tests/raft-sim:store_sim
    bare suite tests/sim:runs
    alone suite tests/system:cluster --skip hosts:: --skip released_cluster \
        --skip=::on_{postgres,mariadb,pgbouncer,mysql}
    alone on_store ::on_postgres ::on_mariadb
    slow alone task 'planted bugs in the log' simulated_clusters
    slow alone task 'planted bugs in the simulator' simulated_transactions
}

area_demo() {
    demo_run --mode at
    demo_run --mode mixed
    demo_run --database sqlite --mode message --scenario={committed-order,hot-product}
    suite examples/shop/api:lib
    suite examples/shop/demo:shop-demo
    suite examples/shop/front:shop-front
    suite examples/shop/gateway:lib
}

# seata_suite VERSION DIALECT
seata_suite() {
    server=${server:-$2} version="with Seata $1" ACCEDE_TEST_SEATA=$1 suite tests/system:compat "seata::on_java::on_$2"
}

area_compat() {
    local seata
    version='with one client of each' suite tests/system:compat seata::on_java::on_postgres on_python::
    with=etcd not_in_ci suite tests/system:compat on_java:: on_go:: on_etcd:: \
        --skip=seata::on_java::on_{postgres,mariadb}
    # Each version on one database, and the oldest and the newest also on MySQL.
    for seata in 1.4.2 1.6.1 2.5.0-starter; do
        slow seata_suite "$seata" postgres
        long seata_suite "$seata" mariadb
    done
    for seata in 1.5.2 1.8.0 2.6.0; do slow seata_suite "$seata" mariadb; done
    for seata in 1.5.2 1.8.0; do long seata_suite "$seata" postgres; done
    for seata in 1.4.2 2.6.0; do with=mysql slow on_mysql seata_suite "$seata" mariadb; done
    version='with r-nacos' with=rnacos slow suite tests/system:compat on_rnacos::
    version='with long waits' slow suite tests/system:compat in_minutes_
    slow demo_run --clients seata
    slow demo_run --clients dtm
}

area_packages() {
    local language mode project
    client_run node/test --test-skip-pattern=MySQL
    client_run python/test -k 'not mysql'
    for language in java go; do client_run "$language/test"; done
    not_in_ci client_run node/test --test-name-pattern=MySQL
    not_in_ci client_run python/test -k mysql
    # CI plays the scenarios in Rust, alone and with Go.
    for language in python go java node; do not_in_ci client_run "$language/test" --table; done
    rust_scenarios alone
    version='with go' rust_scenarios go
    for language in java node python; do version="with $language" slow rust_scenarios "$language"; done
    # The scenarios in the other mode, and rushes that must end within their transactions' timeout.
    for language in java go node python; do slow alone client_run "$language/test" --scenarios; done
    slow on_mysql client_run java/test --mysql-table
    slow on_mysql client_run java/spring-boot-starter/libraries/test
    slow client_run java/test --old-spring
    slow client_run node/test --slow
    slow client_run python/test -m slow
    suite clients/rust:hooks
    # The other two take longer to build and to restart. The packages' tests still compile them.
    not_in_ci checkout_run --language={python,go,rust}
    for mode in at held; do slow checkout_run --mode "$mode" --all-kills; done
    for project in $(clients/python/suites --list); do slow client_run python/suites "$project"; done
    slow demo_run --polyglot
    not_in_ci demo_run --polyglot --mode held
    slow demo_run --polyglot --database mysql
}

# Only --long adds the scenario that waits for an order's timeout, which does not depend on the database.
short_demo_run() {
    local scenarios=(--scenario={committed-order,short-of-money,service-killed,coordinator-killed,hot-product,crossing-orders})
    if [ "$scope" = long ]; then scenarios=(); fi
    demo_run "$@" "${scenarios[@]}"
}

# The oldest versions that the manual promises, and the one before them.
older_servers() {
    local release
    for release in 8.0.29 8.4; do
        on_older_mysql "$release" agent_suite mariadb:: --skip galera::
        on_older_mysql "$release" suite tests/system:proxy mysql::
        on_older_mysql "$release" suite coordinator/store:store mariadb::
    done
    # PostgreSQL 14 has no GRANT SET ON PARAMETER.
    RUST_TEST_THREADS=3 on_postgres 14 agent_suite postgres:: --skip bouncer:: --skip cannot_disable_triggers
    on_postgres 14 proxy_suites
    RUST_TEST_THREADS=4 on_postgres 14 suite coordinator/store:store postgres::
    on_postgres 13 suite tests/system:proxy servers::old_ --ignored
}

area_databases() {
    local mode
    on_postgres 18 managed proxy_suites
    version='is managed' on_postgres 18 managed suite tests/system:proxy servers::managed_ managed:: --ignored
    # The tests of the dialect, and then those that all databases share. CI runs both on MariaDB.
    not_in_ci on_mysql agent_suite mariadb:: --skip galera:: --skip engine::tests::
    version=shared slow on_mysql agent_suite engine::tests::mariadb::
    slow older_servers
    suite rm-agent:lib galera::rollback_waits bouncer::
    version='on Galera' slow suite rm-agent:lib galera:: --skip galera::rollback_waits
    not_in_ci on_mysql suite rm-agent/sea-orm:entities on_mariadb
    local dialect=(mysql::{transactions,searches}::)
    on_mysql suite tests/system:proxy "${dialect[@]}"
    version=rest not_in_ci on_mysql suite tests/system:proxy mysql:: "${dialect[@]/#/--skip=}"
    version=copies slow on_mysql suite tests/system:proxy copies:: --skip on_postgres
    suite tests/system:proxy bouncer::
    suite tests/system:system bouncer::
    RUST_TEST_THREADS=4 suite coordinator/store:store pgbouncer::
    RUST_TEST_THREADS=4 on_mysql suite coordinator/store:store contract::mariadb::
    version=rest slow on_mysql suite coordinator/store:store mariadb:: --skip contract::
    # The area "cluster" runs the same tests on PostgreSQL and MariaDB.
    not_in_ci on_store ::on_pgbouncer ::on_mysql
    not_in_ci short_demo_run --database mysql --mode at
    slow demo_run --database mysql --mode saga
    for mode in xa tcc; do long demo_run --database mysql --mode "$mode"; done
    long demo_run --store --database mysql
}

area_adapters() {
    suite accede:service
    suite rm-agent/sea-orm:entities
    suite examples/sea-orm:sea-orm-example
    suite accede/actix-web:lib
}

area_brokers() {
    not_in_ci suite rm-agent/brokers:brokers --skip over_tls::kafka --skip over_tls::rabbitmq
    version='over TLS' slow suite rm-agent/brokers:brokers over_tls::{kafka,rabbitmq}
    suite rm-agent/brokers:lib
    slow suite examples/locks:story
}

# Reruns the tracing tests against a real OpenTelemetry Collector.
traces_in_collector() {
    go build -C tests/system/collector -o "$target/collector" .
    ACCEDE_TEST_COLLECTOR=$target/collector run_suite tests/system:browser traces::
}

area_browser() {
    suite tests/system:browser
    with=go builds=tests/system:browser slow task 'traces in the collector' traces_in_collector
}

area_guide() {
    version='without a build' suite tests/system:guide --skip getting_started:: --skip builds_and_runs \
        --skip=works_in_{python,node,go,java}
    # It makes its copy of the repository in the same folder as the step above.
    version='in Python' only_in_area alone suite tests/system:guide works_in_python
    suite tm-client/macros:lib
    task packaging tests/packaging/run
    slow alone task 'quick package' ./dev package --quick
    version='with the quick package' with='go java' ACCEDE_TEST_PACKAGES=$PWD/target/package-quick \
        after='quick package' slow alone suite tests/system:guide tutorial_works_in_
    # Each of these compiles its dependencies again, for minutes.
    version='in Rust' ACCEDE_TEST_INSTALL=1 slow alone suite tests/system:guide getting_started:: builds_and_runs
    slow alone suite tests/macros:compile_fail
}

area_matrix() {
    local mode
    slow suite coordinator/core:stories small_worlds::
    slow task 'planted bugs in small worlds' cargo test "${with_planted_bugs[@]}" --test stories small_worlds::
    suite tests/models:models
    suite tests/models:lib
    suite tests/fuzz:replay
    suite tests/fuzz:corpus
    suite tests/fuzz:lib
    suite tests/bench:accede-bench --skip cluster::
    version=cluster slow suite tests/bench:accede-bench cluster::
    slow suite tests/bench:orders in_rust
    version='in Java' slow suite tests/bench:orders in_java
    # With those of the areas "demo" and "databases", these shops cover each mode, database and log.
    for mode in xa tcc; do not_in_ci demo_run --database mariadb --mode "$mode"; done
    for mode in 3pc message; do slow demo_run --mode "$mode"; done
    for mode in xa tcc saga; do long demo_run --mode "$mode"; done
    for mode in at saga; do long demo_run --database mariadb --mode "$mode"; done
    not_in_ci demo_run --gateway
    not_in_ci short_demo_run --database sqlite
    slow demo_run --cluster
    demo_run --store --scenario=leader-killed
    slow demo_run --store --database mariadb
    long demo_run --store --database postgres
    not_in_ci alone suite tests/system:cluster hosts::
}

area_kubernetes() {
    chart_run chart
    not_in_ci alone chart_run restart
    not_in_ci alone chart_run store
    with=api-server slow alone chart_run recipes
    with=api-server slow alone chart_run store_recipes
}

area_release() {
    local commit languages='venv pipx node go java' native='package for this machine'
    only_in_area task 'crates are packed' pack_crates
    slow alone task 'documentation builds' build_documentation
    slow alone task 'crates compile' packed_crates_compile
    with=zig slow alone task 'check for macOS' compiles_for_macos
    with=venv slow alone task 'upgrade under traffic' upgrade_under_traffic
    for commit in "${releases[@]}"; do
        builds=tests/system:cluster slow alone task "upgrade from $commit" upgrade_from "$commit"
    done
    with=$languages builds=tests/system:guide slow alone task "starter projects of $last_release" released_starters_work
    with=$languages builds="$shop_programs checkout-example" \
        slow alone task "examples of $last_release" released_examples_work
    with='musl perl' slow alone task "$native" ./dev package
    version='with the packages' with=$languages ACCEDE_TEST_PACKAGES=$PWD/target/package \
        after=$native slow alone suite tests/system:guide tutorial_works_ --include-ignored
    with=mmdebstrap after=$native slow task 'package in a clean Debian' tests/packaging/in-clean-debian
    with='zig cross-aarch64 perl' slow alone task 'package for arm64' ./dev package --target aarch64-unknown-linux-musl
    with=cross-aarch64 after='package for arm64' slow task 'transactions on arm64' works_on_arm64
}
