package shop;

import jakarta.persistence.Column;
import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.PostPersist;
import jakarta.persistence.Transient;
import java.util.concurrent.ThreadLocalRandom;

/** Its key is assigned, so Hibernate delays the INSERT until it flushes. */
@Entity
public class Customer {
    @Id
    private Integer id = ThreadLocalRandom.current().nextInt(1 << 20, Integer.MAX_VALUE);
    @Column(columnDefinition = "text")
    private String email;
    @Transient
    private Runnable onInsert;

    Customer() {
    }

    /** The callback runs during the flush. */
    public Customer(String email, Runnable onInsert) {
        this.email = email;
        this.onInsert = onInsert;
    }

    @PostPersist
    void inserted() {
        onInsert.run();
    }
}
