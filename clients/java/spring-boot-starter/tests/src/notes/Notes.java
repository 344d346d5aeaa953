package notes;

import accede.spring.GlobalTransaction;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.LockModeType;
import jakarta.persistence.Table;
import java.util.List;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;

/** The application of the starter's tests on MySQL. */
@SpringBootApplication(proxyBeanMethods = false)
public class Notes {
    private final EntityManager entities;
    private final JdbcTemplate jdbc;

    Notes(EntityManager entities, JdbcTemplate jdbc) {
        this.entities = entities;
        this.jdbc = jdbc;
    }

    /** Has the default generator, which is a table on MySQL and a sequence on MariaDB. */
    @Entity
    @Table(name = "jpa_label")
    public static class Label {
        @Id
        @GeneratedValue
        private Long id;
    }

    /** Takes its keys from a table on both. */
    @Entity
    @Table(name = "jpa_stamp")
    public static class Stamp {
        @Id
        @GeneratedValue(strategy = GenerationType.TABLE)
        private Long id;
    }

    /** Adds notes in a transaction of their own. */
    @GlobalTransaction
    @Transactional
    public void add(String... names) {
        for (String name : names) {
            entities.persist(new Note(name));
        }
    }

    /** Changes the notes in each way that JPA and JdbcTemplate have. */
    @GlobalTransaction
    @Transactional(timeout = 60)
    public void change(LockModeType lock) {
        var notes = entities.createQuery("from Note order by id", Note.class).setLockMode(lock).getResultList();
        entities.remove(notes.get(0));
        notes.subList(1, notes.size()).forEach(note -> note.rename("renamed"));
        entities.persist(new Note("new"));
        entities.persist(new Label());
        entities.persist(new Stamp());
        entities.createQuery("update Note set name = upper(name) where name = 'new'").executeUpdate();
        jdbc.batchUpdate("INSERT INTO jpa_note (name, version, is_renamed) VALUES (?, 0, false)",
                List.of(new Object[] {"x"}, new Object[] {"y"}));
    }

    /** Returns the names, in a read-only local transaction. */
    @GlobalTransaction
    @Transactional(readOnly = true)
    public List<String> names() {
        return entities.createQuery("select name from Note order by id", String.class).getResultList();
    }
}
