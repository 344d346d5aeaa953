// Only on the newest Spring Boot.
package scenarios;

import accede.Accede;
import java.nio.charset.StandardCharsets;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.http.ResponseEntity;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestClient;
import org.springframework.web.servlet.mvc.method.annotation.StreamingResponseBody;

/** The routes that show Spring's own idioms. */
@RestController
class Routes {
    record Saved(String id) {
    }

    private static final class Forgiven extends RuntimeException {
        private static final long serialVersionUID = 1;
    }

    private final Accede accede;
    private final Entries entries;
    private final RestClient client;
    private final ApplicationEventPublisher events;

    Routes(Accede accede, Entries entries, RestClient.Builder client, ApplicationEventPublisher events) {
        this.accede = accede;
        this.entries = entries;
        this.client = client.build();
        this.events = events;
    }

    @GetMapping("/health")
    void health() {
    }

    @PostMapping("/take")
    @Transactional
    void take(String id) {
        entries.save(new Entry(id));
    }

    @PostMapping("/order")
    @Transactional
    void order(String id, String url) {
        accede.transaction("order", () -> {
            entries.save(new Entry(id));
            client.post().uri(url).retrieve().toBodilessEntity();
        });
    }

    @PostMapping("/decline")
    ResponseEntity<Void> decline(String id) {
        return accede.transaction("decline", () -> {
            saveIfGiven(id);
            return ResponseEntity.status(402).build();
        });
    }

    @PostMapping("/forgiven")
    void forgiven(String id) {
        saveIfGiven(id);
        throw new Forgiven();
    }

    @ExceptionHandler(Forgiven.class)
    String forgive() {
        return "forgiven";
    }

    private void saveIfGiven(String id) {
        if (id != null) {
            entries.save(new Entry(id));
        }
    }

    @PostMapping("/hook")
    @Transactional
    void hook(String id) {
        entries.save(new Entry(id));
        events.publishEvent(new Saved(id));
    }

    @TransactionalEventListener
    @Transactional(propagation = Propagation.REQUIRES_NEW)
    void onSaved(Saved event) {
        entries.save(new Entry(event.id() + "-hook"));
    }

    @PostMapping("/stream")
    StreamingResponseBody stream(String id, int bytes) {
        return output -> {
            for (int left = bytes; left > 0; left -= 65536) {
                output.write(new byte[Math.min(left, 65536)]);
                output.flush();
            }
            entries.save(new Entry(id));
            output.write("done".getBytes(StandardCharsets.UTF_8));
        };
    }
}
