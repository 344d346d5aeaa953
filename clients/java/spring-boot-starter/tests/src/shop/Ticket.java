package shop;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;

/** Hibernate creates its table at the start. */
@Entity
class Ticket {
    @Id
    private Integer id;
}
