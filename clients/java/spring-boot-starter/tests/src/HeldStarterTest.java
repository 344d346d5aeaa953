import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.XidContext;
import jakarta.persistence.EntityManager;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import org.hibernate.Session;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import shop.Customer;
import shop.Orders;

/** The application of {@link StarterTest}, behind a proxy in held mode. */
class HeldStarterTest {
    private static final Customers SEEDS = Customers.held(1, true);
    private static final Peer PEER = new Peer();
    private static ConfigurableApplicationContext app;
    private static Orders orders;
    private static EntityManager entities;

    /** Only names the test's rows. */
    private final Customers rows = Customers.held(1, true);

    @BeforeAll
    static void start() {
        app = Shops.start(Customers.required("ACCEDE_TEST_HELD_URL"), SEEDS, PEER,
                // With these, Spring Boot gives each library a data source of its own.
                "spring.flyway.user=app", "spring.flyway.password=secret",
                "spring.liquibase.user=app", "spring.liquibase.password=secret");
        orders = app.getBean(Orders.class);
        entities = app.getBean(EntityManager.class);
    }

    @AfterAll
    static void stop() {
        app.close();
        PEER.close();
    }

    private void save(String name) {
        entities.persist(new Customer(rows.email(name), () -> { }));
        entities.flush();
    }

    private long count() {
        return entities.createQuery("SELECT count(*) FROM Customer WHERE email LIKE ?1", Long.class)
                .setParameter(1, rows.email("%")).getSingleResult();
    }

    private static void inNewTransaction(boolean isReadOnly, Runnable work) {
        var template = new TransactionTemplate(app.getBean(PlatformTransactionManager.class));
        template.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        template.setReadOnly(isReadOnly);
        template.executeWithoutResult(status -> work.run());
    }

    @Test
    void migrationsAndRunnersMayWriteAtTheStartButNotLater() throws Exception {
        SEEDS.expect("flyway", "liquibase", "runner", "ready");
        Support.assertSqlState("0A000", () -> inNewTransaction(false, () -> save("lost")));
    }

    @Test
    void requiresNewWorksUntilTheOuterTransactionHasWritten() throws Exception {
        orders.place(() -> {
            assertEquals(0, count());
            inNewTransaction(false, () -> save("inner"));
            assertEquals(1, count());
            save("outer");
        });
        rows.expect("inner", "outer");
    }

    @Test
    void requiresNewAfterAWriteMayReadAndWritesOutsideTheGlobalTransaction() throws Exception {
        Support.rollBack(() -> orders.place(() -> {
            save("undone");
            inNewTransaction(true, () -> assertEquals(0, count()));
            XidContext.local(() -> inNewTransaction(false, () -> save("audit")));
        }));
        rows.expect("audit");
    }

    @Test
    void readOnlyLastsForOneLocalTransaction() throws Exception {
        Support.ACCEDE.transaction("reads", () -> {
            inNewTransaction(false, () -> save("before"));
            inNewTransaction(true, () -> assertEquals(1, count()));
            inNewTransaction(false, () -> save("after"));
        });
        Support.rollBack(() -> Support.assertSqlState("25006", () -> inNewTransaction(true,
                () -> app.getBean(JdbcTemplate.class).update(Customers.INSERT, rows.email("refused")))));
        rows.expect("before", "after");
    }

    @Test
    void hibernateWritesInBatchesAndStreamsTheRows() throws Exception {
        orders.place(() -> {
            var session = entities.unwrap(Session.class);
            session.setJdbcBatchSize(10);
            for (int n = 0; n < 25; n++) {
                session.persist(new Customer(rows.email("row" + n), () -> { }));
            }
            try (var found = session.createSelectionQuery("FROM Customer WHERE email LIKE ?1", Customer.class)
                    .setParameter(1, rows.email("%")).setFetchSize(4).stream()) {
                assertEquals(25, found.count());
            }
            rows.expect();
        });
        assertEquals(25, count());
    }

    @Test
    void synchronizationRunsWhenTheRowsAreVisible() throws Exception {
        List<Long> seen = new ArrayList<>();
        orders.place(() -> {
            save("kept");
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    seen.add(count());
                }
            });
        });
        assertEquals(List.of(1L), seen);
    }

    @Test
    void annotationRepeatsTheGlobalAndTheLocalTransaction() throws Exception {
        var xids = new HashSet<>();
        var event = new Orders.Placed(new ArrayList<>());
        orders.insist(() -> {
            assertTrue(TransactionSynchronizationManager.isActualTransactionActive());
            xids.add(Support.xid());
            save("once");
            app.publishEvent(event);
            if (xids.size() == 1) {
                app.getBean(JdbcTemplate.class).execute("DO $$ BEGIN RAISE deadlock_detected; END $$");
            }
        });
        assertEquals(List.of("rollback", "commit"), event.heard());
        rows.expect("once");
    }
}
