package shop;

import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.service.annotation.PostExchange;

/** An HTTP interface, whose client Spring Boot builds. */
public interface Shipping {
    /** Returns the XID that the peer has received. */
    @PostExchange("/{answer}")
    String ship(@PathVariable String answer);
}
