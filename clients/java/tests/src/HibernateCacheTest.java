import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import accede.XidContext;
import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import java.util.List;
import java.util.logging.Level;
import java.util.logging.Logger;
import org.hibernate.SessionFactory;
import org.hibernate.annotations.Cache;
import org.hibernate.annotations.CacheConcurrencyStrategy;
import org.hibernate.cfg.Configuration;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** Hibernate's second-level cache and its cache of queries. */
class HibernateCacheTest {
    private static final Logger HIBERNATE_LOG = Logger.getLogger("org.hibernate");

    private Customers rows;
    private SessionFactory factory;
    private int id;

    @Entity(name = "Customer")
    @Cache(usage = CacheConcurrencyStrategy.READ_WRITE, region = "customers")
    static class Customer {
        @Id
        @GeneratedValue(strategy = GenerationType.IDENTITY)
        Integer id;
        String email;
        @OneToMany(mappedBy = "customer")
        @Cache(usage = CacheConcurrencyStrategy.NONSTRICT_READ_WRITE, region = "notes")
        List<Note> notes;
    }

    @Entity(name = "Note")
    static class Note {
        @Id
        @GeneratedValue(strategy = GenerationType.IDENTITY)
        Integer id;
        @ManyToOne
        Customer customer;
    }

    private void start(String proxy) {
        HIBERNATE_LOG.setLevel(Level.OFF);
        rows = Customers.plain(proxy);
        var configuration = new Configuration().addAnnotatedClass(Customer.class).addAnnotatedClass(Note.class)
                .setProperty("hibernate.cache.region.factory_class", "jcache")
                .setProperty("hibernate.javax.cache.missing_cache_strategy", "create")
                .setProperty("hibernate.cache.use_query_cache", "true")
                .setProperty("hibernate.generate_statistics", "true");
        configuration.getProperties().put("jakarta.persistence.nonJtaDataSource", rows.source);
        factory = configuration.buildSessionFactory();
        id = XidContext.local(() -> create("old"));
        assertCached("old");
    }

    @AfterEach
    void stop() {
        factory.close();
        rows.close();
    }

    private int create(String name) {
        var customer = new Customer();
        customer.email = rows.email(name);
        factory.inTransaction(session -> session.persist(customer));
        return customer.id;
    }

    private void rename() {
        factory.inTransaction(session -> session.find(Customer.class, id).email = rows.email("new"));
    }

    private Customer find(int key) {
        return factory.fromSession(session -> session.find(Customer.class, key));
    }

    private List<String> query() {
        return factory.fromSession(session -> session
                .createQuery("select email from Customer where email like :own", String.class)
                .setParameter("own", rows.email("%")).setCacheable(true).list());
    }

    private int countNotes() {
        return factory.fromSession(session -> session.find(Customer.class, id).notes.size());
    }

    /** Another request reads, and so fills the caches, before the decision. */
    private void readMeanwhile(int key) throws Exception {
        Support.inNewThread(() -> XidContext.local(() -> find(key) + " " + query()));
    }

    private void assertCached(String name) {
        assertEquals(rows.email(name), find(id).email);
        assertEquals(List.of(rows.email(name)), query());
    }

    @Test
    void updateThatWasRolledBackIsNotServed() throws Exception {
        start("PROXY");
        Support.rollBack(() -> {
            rename();
            assertCached("new");
            readMeanwhile(id);
        });
        assertCached("old");
    }

    @Test
    void bulkUpdateOfACalledServiceIsNotServedAfterTheRollback() throws Exception {
        start("PROXY");
        var xid = Support.begin();
        XidContext.with(xid, () -> factory.inTransaction(session -> session
                .createMutationQuery("update Customer set email = :email where id = :id")
                .setParameter("email", rows.email("new")).setParameter("id", id).executeUpdate()));
        readMeanwhile(id);
        Support.ACCEDE.rollBack(xid, "by the caller");
        rows.expect("old");
        assertCached("old");
    }

    @Test
    void insertThatWasRolledBackIsNotServed() throws Exception {
        start("PROXY");
        int[] undone = new int[1];
        Support.rollBack(() -> {
            undone[0] = create("undone");
            readMeanwhile(undone[0]);
        });
        assertNull(find(undone[0]));
        assertCached("old");
    }

    @Test
    void collectionThatWasRolledBackIsNotServed() {
        start("PROXY");
        assertEquals(0, countNotes());
        Support.rollBack(() -> {
            factory.inTransaction(session -> {
                var note = new Note();
                note.customer = session.find(Customer.class, id);
                note.customer.notes.add(note);
                session.persist(note);
            });
            assertEquals(1, Support.inNewThread(() -> XidContext.local(this::countNotes)));
        });
        assertEquals(0, countNotes());
    }

    @Test
    void rowThatATransactionWroteWithoutHibernateIsNotCachedByItsRead() throws Exception {
        start("PROXY");
        factory.getCache().evictAllRegions();
        Support.rollBack(() -> {
            try (var connection = rows.source.getConnection(); var update = connection.createStatement()) {
                update.execute("UPDATE customer SET email = '" + rows.email("new") + "' WHERE id = " + id);
            }
            assertCached("new");
        });
        assertCached("old");
    }

    @Test
    void heldUpdateIsServedOnlyAfterACommit() throws Exception {
        start("HELD");
        Support.rollBack(this::rename);
        assertCached("old");
        Support.ACCEDE.transaction("renames", this::rename);
        rows.expect("new");
        assertCached("new");
    }

    @Test
    void entityThatNoGlobalTransactionWritesStaysCached() {
        start("PROXY");
        XidContext.local(this::rename);
        assertCached("new");
        factory.getStatistics().clear();
        Support.rollBack(() -> assertCached("new"));
        assertCached("new");
        assertEquals(0, factory.getStatistics().getPrepareStatementCount());
    }
}
