# shellcheck shell=bash
# Assigns the tests to areas, and lists the dependencies of each area. Sourced by ./dev.
#
#   suite DIR:TARGET [ARGUMENT…]      a test executable; TARGET is lib, a binary name or a test name
#   demo_run ARGUMENT…                a run of the shop's demo
#   client_run SCRIPT                 a script in clients/, run beside a database, a proxy and coordinators
#   checkout_run ARGUMENT…            a run of the crash test in examples/checkout
#   chart_run SUITE                   a suite of tests/kubernetes
#   packaging_run                     the tests in tests/packaging
#   alone …                           run with no other test in parallel, because its elections depend on timing
#   slow …                            --all leaves it out, for CI's sake; it runs with its area and with --long
#   fewer VARIABLE=NUMBER… …          --all runs it with this many generated cases, instead of the test's default
#
# Slow tests come first, so that no core is idle at the end.

core_areas=(agent system coordinator client demo cluster)
all_areas=(guide packages compat agent system brokers databases adapters browser coordinator client demo matrix kubernetes cluster)

declare -A needs=(
    [coordinator]='' [client]='' [cluster]='postgres mariadb curl'
    [agent]='postgres mariadb' [system]='postgres mariadb ip' [demo]='postgres'
    [compat]='postgres mariadb java recent-go pip etcd'
    [packages]='postgres mariadb mysql curl git venv node recent-go java libpq libmariadb'
    [databases]='postgres mariadb mysql galera pgbouncer curl ip'
    [adapters]='postgres mariadb'
    [brokers]='postgres mariadb java nats rabbitmq kafka redis zookeeper'
    [browser]='postgres mariadb chromium prometheus'
    [guide]='postgres curl git venv pipx node compose'
    [matrix]='postgres mariadb redis ip faketime java'
    [kubernetes]='postgres ip venv helm'
)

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
    suite proto/dtm:lib
    suite proto/seata:lib
}

area_client() {
    suite proto/link:lib
    suite proto/link:propagation
    suite proto/link:session
    suite tm-client:lib
    suite tm-client:client
}

agent_suite() { fewer ACCEDE_TEST_STATEMENTS=200 ACCEDE_TEST_PAIRS=150 suite rm-agent:lib "$@"; }

area_agent() {
    # In two steps, so that each stays well within the time limit.
    version='on postgres' RUST_TEST_THREADS=3 agent_suite postgres:: --skip bouncer::
    RUST_TEST_THREADS=3 agent_suite --skip postgres:: --skip galera:: --skip bouncer::
    suite rm-agent:agent
    suite rm-agent:sqlite_statements
    suite rm-agent/testkit:lib
    suite rm-agent/testkit:testkit
    suite proxy:lib
    suite proxy/wire:lib
}

area_system() {
    # Many of these wait for a lock timeout or an election.
    RUST_TEST_THREADS=4 suite coordinator/store:store --skip pgbouncer::
    RUST_TEST_THREADS=3 fewer ACCEDE_TEST_{KILLS=15,POWER_LOSSES=15,OPEN=20000} suite tests/system:system --skip bouncer::
    suite tests/system:proxy --skip bouncer:: --skip held::
    # The held sessions' tests mostly wait, for timeouts and for processes to restart.
    version=held RUST_TEST_THREADS=4 suite tests/system:proxy held:: --skip held::bank::
    version='held, with kills' RUST_TEST_THREADS=3 suite tests/system:proxy held::bank::
    if $long; then version=memory alone suite tests/system:proxy held::memory:: --ignored --nocapture; fi
    local raw_frames=(--skip={on_java,on_go,on_python,on_etcd,on_rnacos}:: --skip in_minutes_)
    suite tests/system:compat "${raw_frames[@]}"
    if $long; then
        # The same with the daemon's log in a database, except for the tests of its files.
        local -x ACCEDE_TEST_STORE=postgres ACCEDE_TEST_KILLS=50
        version='on a store' RUST_TEST_THREADS=3 suite tests/system:system \
            --skip={archive,bouncer,bounds,moving,power_loss,pressure,secret_variables,services::restore}::
        version='on a store' suite tests/system:compat "${raw_frames[@]}" --skip a_hundred_thousand_uuids
    fi
}

# on_store FILTER…: the cluster's tests with the log in a database. They mostly wait.
on_store() {
    local more=()
    if $long; then more=(--include-ignored); fi
    version='on a store' RUST_TEST_THREADS=4 suite tests/system:cluster "$@" "${more[@]}"
}

area_cluster() {
    suite tests/raft-sim:raft_sim
    suite tests/raft-sim:store_sim
    suite tests/sim:runs
    alone suite tests/system:cluster --skip hosts:: --skip released_cluster \
        --skip=::on_{postgres,mariadb,pgbouncer,mysql}
    alone on_store ::on_postgres ::on_mariadb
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

area_compat() {
    suite tests/system:compat on_java:: on_go:: on_python:: on_etcd:: --skip seata::on_java::on_mariadb
    version='with the oldest Seata' slow suite tests/system:compat seata::on_java::on_mariadb
    if $long; then suite tests/system:compat on_rnacos:: in_minutes_; fi
    slow demo_run --clients seata
    slow demo_run --clients dtm
}

area_packages() {
    local language mode
    if $long; then client_run python/suites; fi
    slow demo_run --polyglot
    slow demo_run --polyglot --database mysql
    for language in java go node python; do client_run "$language/test"; done
    suite clients/rust:hooks
    if $long; then
        demo_run --polyglot --mode held
        for mode in at held; do checkout_run --mode "$mode" --all-kills; done
    else
        # The other two take longer to build and to restart. The packages' tests still compile them.
        if is_ci; then checkout_run --language={python,go}; else checkout_run; fi
        demo_run --polyglot --mode held --scenario={committed-order,crossing-orders,proxy-killed}
    fi
}

# All scenarios except the one that waits for an order's timeout, which does not depend on the database.
short_scenarios() {
    $long || echo --scenario={committed-order,short-of-money,service-killed,coordinator-killed,hot-product,crossing-orders}
}

# Its proof of AT must not overwrite the report from the newest MySQL.
on_oldest_mysql() {
    version=8.0 ACCEDE_MYSQL=$oldest_mysql ACCEDE_TEST_SERVER=mysql ACCEDE_TEST_PROOF=$logs/proof-oldest-mysql "$@"
}

area_databases() {
    local mode scenarios
    read -ra scenarios <<<"$(short_scenarios)"
    # The tests of the dialect, and then those that all databases share.
    ACCEDE_TEST_SERVER=mysql agent_suite mariadb:: --skip galera:: --skip store::tests::
    version=shared ACCEDE_TEST_SERVER=mysql slow agent_suite store::tests::mariadb::
    # Each test of Galera starts two servers.
    suite rm-agent:lib galera::rollback_waits bouncer::
    version='on Galera' slow suite rm-agent:lib galera:: --skip galera::rollback_waits
    ACCEDE_TEST_SERVER=mysql suite rm-agent/sea-orm:entities on_mariadb
    ACCEDE_TEST_SERVER=mysql suite tests/system:proxy mysql::
    suite tests/system:proxy bouncer::
    suite tests/system:system bouncer::
    RUST_TEST_THREADS=4 suite coordinator/store:store pgbouncer::
    ACCEDE_TEST_SERVER=mysql RUST_TEST_THREADS=4 suite coordinator/store:store contract::mariadb::
    version=rest ACCEDE_TEST_SERVER=mysql slow suite coordinator/store:store mariadb:: --skip contract::
    on_store ::on_pgbouncer ::on_mysql
    if $long; then
        on_oldest_mysql suite rm-agent:lib mariadb:: --skip galera::
        on_oldest_mysql suite tests/system:proxy mysql::
        on_oldest_mysql suite coordinator/store:store mariadb::
        ACCEDE_TEST_SERVER=mysql suite tests/system:compat seata::on_java::on_mariadb
    fi
    demo_run --database mysql --mode at "${scenarios[@]}"
    for mode in xa tcc saga; do slow demo_run --database mysql --mode "$mode" "${scenarios[@]}"; done
    slow demo_run --store --database mysql
}

area_adapters() {
    suite rm-agent/sea-orm:entities
    suite examples/sea-orm:sea-orm-example
    suite proto/actix-web:lib
}

area_brokers() {
    suite rm-agent/brokers:brokers --skip over_tls::kafka --skip over_tls::rabbitmq
    version='over TLS' slow suite rm-agent/brokers:brokers over_tls::{kafka,rabbitmq}
    suite rm-agent/brokers:lib
    slow suite examples/locks:story
}

area_browser() { suite tests/system:browser; }

area_guide() {
    # Each of these compiles its dependencies again, for minutes.
    slow suite tests/system:guide getting_started:: builds_and_runs
    slow suite rm-agent/macros:compile_fail
    slow suite tm-client/macros:compile_fail
    suite tm-client/macros:lib
    version='without a build' suite tests/system:guide --skip getting_started:: --skip builds_and_runs --skip works_in_node
    version='in Node.js' slow suite tests/system:guide works_in_node
    packaging_run
}

area_matrix() {
    local database mode scenarios
    read -ra scenarios <<<"$(short_scenarios)"
    slow suite coordinator/core:stories small_worlds::
    suite tests/models:models
    suite tests/models:lib
    suite tests/fuzz:replay
    suite tests/fuzz:corpus
    suite tests/fuzz:lib
    suite tests/bench:accede-bench --skip cluster::
    version=cluster slow suite tests/bench:accede-bench cluster::
    slow suite tests/bench:orders in_rust
    version='in Java' slow suite tests/bench:orders in_java
    for mode in xa tcc saga 3pc; do demo_run --mode "$mode"; done
    # CI runs this mode on SQLite.
    slow demo_run --mode message
    demo_run --gateway
    for mode in at xa saga; do slow demo_run --database mariadb --mode "$mode" "${scenarios[@]}"; done
    demo_run --database mariadb --mode tcc "${scenarios[@]}"
    demo_run --database sqlite "${scenarios[@]}"
    slow demo_run --cluster
    demo_run --store --scenario=leader-killed
    for database in postgres mariadb; do slow demo_run --store --database "$database"; done
    alone suite tests/system:cluster hosts::
}

area_kubernetes() {
    chart_run chart
    alone chart_run restart
    alone chart_run store
    if [ "${ACCEDE_TEST_LONG:-}" = 1 ]; then
        alone chart_run recipes
        alone chart_run store_recipes
    fi
}
