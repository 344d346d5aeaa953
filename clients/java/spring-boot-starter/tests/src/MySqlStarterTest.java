import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;

import accede.Xid;
import accede.XidContext;
import jakarta.persistence.LockModeType;
import java.time.Duration;
import java.util.List;
import notes.Notes;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.jdbc.core.JdbcTemplate;
import scenarios.Service;
import shelf.Shelf;

class MySqlStarterTest {
    @ParameterizedTest
    @EnumSource(names = {"MYSQL", "MARIADB_PREPARED"})
    void jpaAndJdbcTemplateCommitAndRollBackExactly(Items.Driver driver) {
        try (var app = new SpringApplicationBuilder(Notes.class).web(WebApplicationType.NONE).properties(
                "spring.main.banner-mode=off", "logging.level.root=error",
                "spring.flyway.enabled=false", "spring.liquibase.enabled=false",
                "spring.datasource.url=" + driver.url(Items.PROXY), "spring.jpa.hibernate.ddl-auto=create-drop",
                "spring.jpa.properties.hibernate.jdbc.batch_size=20").run()) {
            var notes = app.getBean(Notes.class);
            var jdbc = app.getBean(JdbcTemplate.class);
            // Hibernate takes MariaDB for MySQL behind Connector/J, and would lock with a syntax that it lacks.
            boolean isMistaken = driver == Items.Driver.MYSQL
                    && jdbc.queryForObject("SELECT version()", String.class).contains("MariaDB");
            var lock = isMistaken ? LockModeType.NONE : LockModeType.PESSIMISTIC_WRITE;
            notes.add("a", "b", "c", "d", "e");
            var before = jdbc.queryForList("SELECT * FROM jpa_note ORDER BY id");
            String generator = "SELECT sum(next_val) FROM hibernate_sequences";
            Long unused = jdbc.queryForObject(generator, Long.class);
            Support.rollBack(() -> notes.change(lock));
            assertNotEquals(unused, jdbc.queryForObject(generator, Long.class));
            assertEquals(before, jdbc.queryForList("SELECT * FROM jpa_note ORDER BY id"));
            notes.change(lock);
            assertEquals(List.of("renamed", "renamed", "renamed", "renamed", "NEW", "x", "y"), notes.names());
        }
    }

    @Test
    void theCallerRetriesAfterAConflictInACalledTransactionalMethod() throws Exception {
        var driver = Items.Driver.MYSQL;
        var builder = new SpringApplicationBuilder(Shelf.class).properties(
                "server.address=127.0.0.1", "server.port=0", "spring.main.banner-mode=off", "logging.level.root=off",
                "spring.flyway.enabled=false", "spring.liquibase.enabled=false",
                "spring.autoconfigure.exclude=" + Service.SECURITY, "spring.datasource.url=" + driver.url(Items.PROXY));
        try (var items = new Items(driver, Items.PROXY, 1); var app = builder.run("--table=" + items.table)) {
            var shelf = app.getBean(Shelf.class);
            for (String path : List.of("/uncaught", "/handled")) {
                items.directly("REPLACE INTO item VALUES (1, 'tea')");
                Xid declined = Support.begin();
                XidContext.with(declined, () -> items.run("UPDATE item SET name = 'sold' WHERE id = 1"));
                shelf.afterEachRead(() -> Support.ACCEDE.rollBack(declined, "declined", Duration.ofSeconds(30)));
                shelf.order("http://127.0.0.1:" + app.getEnvironment().getProperty("local.server.port") + path);
                items.expect("tea!");
            }
        }
    }
}
