package notes;

import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import jakarta.persistence.Version;
import java.time.Instant;

/** An entity as applications on MySQL have them. */
@Entity
@Table(name = "jpa_note")
public class Note {
    @Id
    @GeneratedValue(strategy = GenerationType.IDENTITY)
    private Long id;
    @Version
    private int version;
    private String name;
    private Instant changed;
    private boolean isRenamed;

    Note() {
    }

    Note(String name) {
        this.name = name;
    }

    void rename(String newName) {
        name = newName;
        changed = Instant.now();
        isRenamed = true;
    }
}
