package scenarios;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;

@Entity
class Entry {
    @Id
    private String id;

    Entry() {
    }

    Entry(String id) {
        this.id = id;
    }
}
