// Only on the newest Spring Boot.
package scenarios;

import accede.Actions;
import accede.Call;
import accede.DefinedAction;
import accede.RefusedException;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Component;
import tools.jackson.databind.json.JsonMapper;

/** The actions, whose handlers report to the runner. */
@Component
class Provider {
    record Event(String handler, String key, Object input, String result, Map<String, String> results) {
    }

    private final HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private final Map<String, DefinedAction<Object, String, Exception>> defined = new HashMap<>();
    private final JsonMapper json;
    private final JdbcTemplate jdbc;

    Provider(Actions actions, JsonMapper json, JdbcTemplate jdbc) {
        this.json = json;
        this.jdbc = jdbc;
        DefinedAction.Handler<Object> confirm = (call, input) -> report("confirm", call, input);
        add(actions.define("pay", Object.class, String.class).confirm(confirm));
        add(actions.define("book", Object.class, String.class));
        add(actions.define("hurry", Object.class, String.class).confirm(confirm).timeout(Duration.ofMillis(200)));
    }

    DefinedAction<Object, String, Exception> action(String name) {
        return defined.get(name);
    }

    String balance() {
        return jdbc.queryForObject("SELECT balance FROM account WHERE id = 'ann'", String.class);
    }

    private void add(DefinedAction.Builder<Object, String> builder) {
        var action = builder.cancel((call, input) -> report("cancel", call, input))
                .run((call, input) -> "balance".equals(input) ? balance() : report("run", call, input));
        defined.put(action.name(), action);
    }

    private String report(String handler, Call call, Object input) throws Exception {
        var results = new HashMap<String, String>();
        call.results().names().forEach(step -> results.put(step, call.results().get(step, String.class)));
        var event = new Event(handler, call.key(), input, call.result(String.class).orElse(null), results);
        var request = HttpRequest.newBuilder(URI.create(System.getenv("PROVIDER_URL"))).timeout(Duration.ofMinutes(1))
                .POST(HttpRequest.BodyPublishers.ofString(json.writeValueAsString(event)));
        var response = http.send(request.build(), HttpResponse.BodyHandlers.ofString());
        return switch (response.statusCode()) {
            case 200 -> json.readValue(response.body(), String.class);
            case 410 -> throw new RefusedException("the provider has refused");
            default -> throw new IOException("the provider has failed");
        };
    }
}
