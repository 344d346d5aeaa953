import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.XidContext;
import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import java.util.List;
import java.util.function.BiConsumer;
import java.util.logging.Level;
import java.util.logging.Logger;
import org.hibernate.ConnectionAcquisitionMode;
import org.hibernate.ConnectionReleaseMode;
import org.hibernate.Session;
import org.hibernate.SessionFactory;
import org.hibernate.cfg.Configuration;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;

class HibernateTest {
    private static final Logger HIBERNATE_LOG = Logger.getLogger("org.hibernate");
    private static final Customers ROWS = new Customers(2, true);
    private static SessionFactory factory;

    @Entity(name = "Customer")
    static class Customer {
        @Id
        @GeneratedValue(strategy = GenerationType.IDENTITY)
        Integer id;
        String email;
    }

    @BeforeAll
    static void start() {
        HIBERNATE_LOG.setLevel(Level.OFF);
        var configuration = new Configuration().addAnnotatedClass(Customer.class);
        configuration.getProperties().put("jakarta.persistence.nonJtaDataSource", ROWS.source);
        factory = configuration.buildSessionFactory();
    }

    @AfterAll
    static void stop() {
        factory.close();
        ROWS.close();
    }

    private static void create(Session session, Customers rows, String name) {
        var customer = new Customer();
        customer.email = rows.email(name + "-draft");
        session.persist(customer);
        // Written only when the local transaction commits.
        customer.email = rows.email(name);
    }

    @Test
    void manyTransactionsOnTwoConnections() throws Exception {
        ManyTransactions.run(ROWS,
                name -> factory.inTransaction(session -> {
                    session.doWork(connection -> connection.createStatement().execute(Customers.ALLOW_PLAIN_WRITE));
                    create(session, ROWS, name);
                }),
                name -> factory.inTransaction(session -> create(session, ROWS, name)));
    }

    /** As with Spring's open-in-view, the session has its connection before any global transaction begins. */
    @Test
    void sessionThatHoldsItsConnectionJoinsEachTransaction() throws Exception {
        var options = factory.withOptions()
                .connectionHandling(ConnectionAcquisitionMode.IMMEDIATELY, ConnectionReleaseMode.ON_CLOSE);
        try (var rows = new Customers(1, true); var session = options.openSession()) {
            session.find(Customer.class, 1);
            Support.rollBack(() -> session.inTransaction(local -> create(session, rows, "undone")));
            Support.ACCEDE.transaction("held", () -> session.inTransaction(local -> create(session, rows, "kept")));
            Support.assertSqlState("0A000", () -> session.inTransaction(local -> create(session, rows, "lost")));
            rows.expect("kept");
        }
    }

    /** Stores a customer, and returns its id. */
    private static int existing(Customers rows, String name) {
        var customer = new Customer();
        customer.email = rows.email(name);
        Support.ACCEDE.transaction("creates", () -> factory.inTransaction(session -> session.persist(customer)));
        return customer.id;
    }

    @Test
    void unflushedChangeInAnEnclosingTransactionRollsBack() throws Exception {
        try (var rows = new Customers(1, true)) {
            int id = existing(rows, "old");
            List<BiConsumer<Session, Customer>> changes =
                    List.of(Session::remove, (session, customer) -> customer.email = rows.email("new"));
            for (var change : changes) {
                try (var session = factory.openSession()) {
                    var local = session.beginTransaction();
                    var customer = session.find(Customer.class, id);
                    Support.assertRollsBack("not flushed", () -> change.accept(session, customer));
                    assertTrue(local.getRollbackOnly());
                    local.rollback();
                }
            }
            rows.expect("old");
        }
    }

    @Test
    void enclosingTransactionThatWritesNothingInsideKeepsWorking() throws Exception {
        try (var rows = new Customers(1, true)) {
            int id = existing(rows, "old");
            XidContext.local(() -> factory.inTransaction(session -> {
                Support.ACCEDE.transaction("reads", () -> session.find(Customer.class, id));
                session.find(Customer.class, id).email = rows.email("changed before");
                Support.ACCEDE.transaction("leaves it alone", () -> existing(rows, "inner"));
            }));
            rows.expect("changed before", "inner");
        }
    }

    /** As with open-in-view, the session outlives its local transactions. */
    @Test
    void changeThatWasRolledBackIsNotFlushedLater() throws Exception {
        try (var rows = new Customers(1, true)) {
            int id = existing(rows, "old");
            for (boolean isLoadedBefore : new boolean[] {true, false}) {
                try (var session = factory.openSession()) {
                    if (isLoadedBefore) {
                        session.find(Customer.class, id);
                    }
                    Support.rollBack(() -> session.find(Customer.class, id).email = rows.email("new"));
                    XidContext.local(() -> session.inTransaction(local -> session.flush()));
                }
            }
            rows.expect("old");
        }
    }

    @Test
    void entitiesWhoseRowsWereUndoneLeaveTheSession() throws Exception {
        try (var rows = new Customers(1, true); var session = factory.openSession()) {
            Support.assertRolledBack("by another client", () -> Support.ACCEDE.transaction("is overruled", () -> {
                session.inTransaction(local -> create(session, rows, "undone"));
                Support.ACCEDE.rollBack(Support.xid(), "by another client");
            }));
            assertEquals(0, session.getStatistics().getEntityCount());
        }
    }

    @Test
    void changeIsNoticedInASessionThatHadChangesBefore() throws Exception {
        try (var rows = new Customers(1, true); var session = factory.openSession()) {
            int id = existing(rows, "old");
            var local = session.beginTransaction();
            var customer = session.find(Customer.class, id);
            customer.email = rows.email("before");
            Support.rollBack(() -> customer.email = rows.email("inside"));
            assertTrue(local.getRollbackOnly());
            local.rollback();
        }
    }

    @Test
    void rollbackLeavesASessionAloneThatItHasNotChanged() throws Exception {
        try (var rows = new Customers(1, true); var session = factory.openSession()) {
            var customer = session.find(Customer.class, existing(rows, "old"));
            customer.email = rows.email("before");
            Support.rollBack(() -> session.find(Customer.class, customer.id));
            XidContext.local(() -> session.inTransaction(local -> session.flush()));
            rows.expect("before");
        }
    }

    @Test
    void statelessSessionWorks() {
        Support.ACCEDE.transaction("reads", () -> factory.inStatelessSession(each -> each.get(Customer.class, 1)));
    }
}
