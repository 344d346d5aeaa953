import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;

import jakarta.persistence.LockModeType;
import java.util.List;
import notes.Notes;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.jdbc.core.JdbcTemplate;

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
}
