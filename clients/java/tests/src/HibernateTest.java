import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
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
}
