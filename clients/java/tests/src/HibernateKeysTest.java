import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.TableGenerator;
import java.util.List;
import java.util.logging.Level;
import java.util.logging.Logger;
import org.hibernate.Session;
import org.hibernate.cfg.Configuration;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Ids that Hibernate counts in a table of PostgreSQL. */
class HibernateKeysTest {
    private static final Logger HIBERNATE_LOG = Logger.getLogger("org.hibernate");

    /** Its ids stay clear of those that the table's own sequence gives to other tests. */
    @Entity(name = "Customer")
    static class Customer {
        @Id
        @GeneratedValue(strategy = GenerationType.TABLE, generator = "ids")
        @TableGenerator(name = "ids", table = "balance", pkColumnName = "id", valueColumnName = "version",
                initialValue = 1_000_000_000, allocationSize = 3)
        Integer id;
        String email;
    }

    private static void create(Session session, String email) {
        var customer = new Customer();
        customer.email = email;
        session.persist(customer);
    }

    @ParameterizedTest
    @ValueSource(strings = {"PROXY", "HELD"})
    void rollbackDoesNotHandOutIdsAgain(String proxy) throws Exception {
        HIBERNATE_LOG.setLevel(Level.OFF);
        try (var rows = Customers.plain(proxy)) {
            var configuration = new Configuration().addAnnotatedClass(Customer.class);
            configuration.getProperties().put("jakarta.persistence.nonJtaDataSource", rows.source);
            var names = List.of("a", "b", "c", "d", "e", "f");
            try (var factory = configuration.buildSessionFactory()) {
                for (String name : names) {
                    Support.rollBack(() -> factory.inTransaction(session -> create(session, rows.email("undone"))));
                    Support.ACCEDE.transaction("creates",
                            () -> factory.inTransaction(session -> create(session, rows.email(name))));
                }
            }
            rows.expect(names.toArray(String[]::new));
        }
    }
}
