import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.Action;
import accede.XidContext;
import com.baomidou.dynamic.datasource.DynamicRoutingDataSource;
import com.baomidou.dynamic.datasource.ds.AbstractRoutingDataSource;
import com.baomidou.dynamic.datasource.ds.ItemDataSource;
import java.net.URI;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.context.ApplicationContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.support.SimpleThreadScope;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import store.Product;
import store.Products;
import store.Store;

class DynamicDataSourceTest {
    private static final String MEMBER = "spring.datasource.dynamic.datasource.";
    private static final String PROXY = Items.Driver.MYSQL.url(Items.PROXY);

    private static ConfigurableApplicationContext app;
    private static Store store;
    private static JdbcTemplate jdbc;

    static class OwnRouter extends AbstractRoutingDataSource {
        @Override
        protected DataSource determineDataSource() {
            return new DriverManagerDataSource(PROXY);
        }

        @Override
        protected String getPrimary() {
            return "only";
        }
    }

    @BeforeAll
    static void start() throws Exception {
        var postgres = URI.create(Support.variable("ACCEDE_TEST_PROXY_URL"));
        // The library takes Druid unless a member names another pool.
        app = Store.builder(MEMBER + "master.url=" + PROXY,
                MEMBER + "books.url=jdbc:postgresql://127.0.0.1:" + postgres.getPort() + postgres.getPath(),
                MEMBER + "books.username=app", MEMBER + "books.password=secret",
                MEMBER + "books.type=com.zaxxer.hikari.HikariDataSource",
                MEMBER + "group_1.url=" + PROXY, MEMBER + "group_2.url=" + PROXY,
                MEMBER + "direct.url=" + Items.Driver.MYSQL.url(Items.DIRECT),
                MEMBER + "reports.url=jdbc:h2:mem:reports", MEMBER + "audit.url=jdbc:h2:mem:audit",
                "accede.outside-data-sources=dataSource.audit").run();
        store = app.getBean(Store.class);
        jdbc = app.getBean(JdbcTemplate.class);
    }

    @AfterAll
    static void stop() {
        app.close();
    }

    @BeforeEach
    void emptyTables() throws Exception {
        ProductTable.empty();
        XidContext.local(() -> store.on("books", () -> jdbc.update("DELETE FROM balance")));
    }

    private static void add(String name) {
        jdbc.update("INSERT INTO product (name) VALUES (?)", name);
    }

    private static void writeToTwoDatabases() throws Exception {
        add("new");
        store.on("books", () -> jdbc.update("INSERT INTO balance VALUES ('tea', 1)"));
        jdbc.update("UPDATE product SET name = 'a'");
        app.getBean(Products.class).saveBatch(List.of(Product.named("b"), Product.named("c")));
    }

    private static void expect(String products, int balances) throws Exception {
        ProductTable.expect(products);
        store.on("books", () -> assertEquals(balances, count("balance")));
    }

    private static int count(String table) {
        return jdbc.queryForObject("SELECT count(*) FROM " + table, Integer.class);
    }

    private static void assertRollsBackAndCommits(Action<Exception> action) throws Exception {
        Support.rollBack(action);
        expect("", 0);
        Support.ACCEDE.transaction("write", action);
        expect("a b c", 1);
    }

    @Test
    void membersJoin() throws Exception {
        assertRollsBackAndCommits(DynamicDataSourceTest::writeToTwoDatabases);
    }

    @Test
    void dsTransactionalJoins() throws Exception {
        assertRollsBackAndCommits(() -> store.locally(DynamicDataSourceTest::writeToTwoDatabases));
    }

    @Test
    void oneMethodMayHaveBothAnnotations() throws Exception {
        assertSame(Support.SOLD_OUT, assertThrows(Exception.class, () -> store.globally(() -> {
            writeToTwoDatabases();
            throw Support.SOLD_OUT;
        })));
        expect("", 0);
        store.globally(DynamicDataSourceTest::writeToTwoDatabases);
        expect("a b c", 1);
    }

    @Test
    void dsTransactionalWorksWithoutAnXid() throws Exception {
        XidContext.local(() -> store.locally(DynamicDataSourceTest::writeToTwoDatabases));
        expect("a b c", 1);
    }

    @Test
    void hookWithoutAnXidWritesAfterDsTransactionalHasCommitted() throws Exception {
        XidContext.local(() -> store.locally(() -> {
            add("a");
            XidContext.afterCommit(() -> add("b"));
            assertEquals(1, count("product"));
        }));
        expect("a b", 0);
    }

    @Test
    void nestedDsTransactionalTakesBackOnlyItsOwnWrites() throws Exception {
        store.globally(() -> {
            add("kept");
            assertSame(Support.SOLD_OUT, assertThrows(Exception.class, () -> store.nested(() -> {
                add("undone");
                throw Support.SOLD_OUT;
            })));
        });
        ProductTable.expect("kept");
    }

    @Test
    void dsTransactionalAroundTheGlobalTransactionCannotCommitItsWrites() {
        assertThrows(Exception.class, () -> XidContext.local(
                () -> store.locally(() -> Support.ACCEDE.transaction("inside", () -> add("pending")))));
        ProductTable.expect("");
    }

    @Test
    void membersOfAGroupAndLaterMembersJoin() throws Exception {
        var router = (DynamicRoutingDataSource) app.getBean(DataSource.class);
        router.getDataSources().put("tenant", new DriverManagerDataSource(PROXY));
        Action<Exception> write = () -> {
            for (String member : List.of("group", "group", "tenant")) {
                store.locally(() -> store.on(member, () -> add(member)));
            }
        };
        Support.rollBack(write);
        ProductTable.expect("");
        Support.ACCEDE.transaction("write", write);
        ProductTable.expect("group group tenant");
        assertInstanceOf(ItemDataSource.class, router.determineDataSource());
    }

    @Test
    void memberThatOnlyASubclassKnowsJoins() throws Exception {
        try (var own = Store.builder("spring.datasource.dynamic.enabled=false").sources(OwnRouter.class).run()) {
            var ownJdbc = own.getBean(JdbcTemplate.class);
            Action<Exception> write =
                    () -> store.locally(() -> ownJdbc.update("INSERT INTO product (name) VALUES ('own')"));
            Support.rollBack(write);
            Support.ACCEDE.transaction("write", write);
            ProductTable.expect("own");
        }
    }

    @Test
    void memberOfAnotherKindRefusesOnlyWorkUnderAnXid() throws Exception {
        store.on("reports", () -> {
            jdbc.execute("CREATE TABLE product (name text)");
            add("ordinary");
            Support.rollBack(() -> XidContext.local(() -> add("local")));
            var error = assertThrows(Exception.class, () -> store.globally(() -> add("refused")));
            Support.assertContains("H2 cannot join", error.getCause().getMessage());
            Support.assertContains("accede.outside-data-sources=dataSource.reports", error.getCause().getMessage());
            try (var earlier = jdbc.getDataSource().getConnection();
                    var insert = earlier.prepareStatement("INSERT INTO product VALUES ('refused')")) {
                Support.assertSqlState("0A000", () -> Support.ACCEDE.transaction("later", () -> insert.execute()));
            }
            assertEquals(2, count("product"));
        });
    }

    @Test
    void memberThatBypassesTheProxyRefusesOnlyWritesUnderAnXid() throws Exception {
        store.on("direct", () -> {
            add("ordinary");
            Support.assertSqlState("0A000", () -> store.globally(() -> add("refused")));
        });
        ProductTable.expect("ordinary");
    }

    @Test
    void memberThatIsNamedAsOutsideKeepsItsWrites() throws Exception {
        store.on("audit", () -> jdbc.execute("CREATE TABLE product (name text)"));
        Support.rollBack(() -> store.locally(() -> {
            add("undone");
            store.on("audit", () -> add("kept"));
        }));
        ProductTable.expect("");
        store.on("audit", () -> assertEquals(1, count("product")));
    }

    @Test
    void defaultMemberThatCannotJoinFailsTheStartOfAServerUnlessItIsNamed() throws Exception {
        String direct = MEMBER + "master.url=" + Items.Driver.MYSQL.url(Items.DIRECT);
        String outside = "accede.outside-data-sources=dataSource.master";
        ApplicationContextInitializer<ConfigurableApplicationContext> asServer =
                context -> context.getBeanFactory().registerScope("request", new SimpleThreadScope());
        // A test's own thread would only get a warning.
        Support.assertFails(outside, () -> Support.inNewThread(Store.builder(direct).initializers(asServer)::run));
        Support.inNewThread(Store.builder(direct, outside).initializers(asServer)::run).close();
    }
}
