package shelf;

import accede.spring.GlobalTransaction;
import boot.Boot;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.dao.ConcurrencyFailureException;
import org.springframework.http.HttpStatus;
import org.springframework.http.ResponseEntity;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestTemplate;
import org.springframework.web.context.request.WebRequest;

/** Calls itself. The called side has no code for Accede, and writes a value that it has read without a lock. */
@SpringBootApplication(proxyBeanMethods = false)
@RestController
@SuppressWarnings("removal")
public class Shelf {
    private final JdbcTemplate jdbc;
    private final RestTemplate client;
    private final String table;
    private volatile Runnable afterRead;

    Shelf(JdbcTemplate jdbc, BeanFactory beans, @Value("${table}") String table) {
        this.jdbc = jdbc;
        this.client = Boot.template(beans);
        this.table = table;
    }

    /** Sets what happens between the read and the write. */
    public void afterEachRead(Runnable action) {
        afterRead = action;
    }

    /** Calls the URL. */
    @GlobalTransaction(retries = 1)
    public void order(String url) {
        client.postForLocation(url, null);
    }

    /** Appends to the row's name. */
    @PostMapping({"/uncaught", "/handled"})
    @Transactional
    public void mark() {
        String name = jdbc.queryForObject("SELECT name FROM " + table, String.class);
        afterRead.run();
        jdbc.update("UPDATE " + table + " SET name = ? WHERE id = 1", name + "!");
    }

    /** Maps the conflict of one path to a status, with a query of its own. */
    @ExceptionHandler
    public ResponseEntity<String> busy(ConcurrencyFailureException conflict, WebRequest request) {
        if (request.getDescription(false).endsWith("/uncaught")) {
            throw conflict;
        }
        return ResponseEntity.status(HttpStatus.CONFLICT).body(jdbc.queryForObject("SELECT 'busy'", String.class));
    }
}
