// Only on the newest Spring Boot.
package scenarios;

import accede.Accede;
import accede.Key;
import accede.Message;
import accede.Messages;
import accede.RolledBackException;
import accede.SignedRequest;
import accede.Step;
import accede.Verifier;
import accede.Xid;
import accede.XidContext;
import jakarta.persistence.EntityManager;
import jakarta.servlet.http.HttpServletRequest;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import javax.sql.DataSource;
import org.springframework.boot.json.JsonParserFactory;
import org.springframework.http.MediaType;
import org.springframework.http.ResponseEntity;
import org.springframework.http.client.SimpleClientHttpRequestFactory;
import org.springframework.jdbc.core.ConnectionCallback;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestClient;
import tools.jackson.databind.json.JsonMapper;

/** The route that runs a scenario's steps. */
@RestController
class Steps {
    private static final Duration TIMEOUT = Duration.ofSeconds(30);

    private final Verifier verifier = new Verifier(System.getenv("WEBHOOK_SECRET"));
    private final Accede accede;
    private final Entries entries;
    private final EntityManager session;
    private final DataSource source;
    private final JdbcTemplate jdbc;
    private final TransactionTemplate local;
    private final RestClient client;
    private final Provider provider;
    private final Background background;
    /** No bean, so it is not hooked. */
    private final RestClient plainClient =
            RestClient.builder().requestFactory(new SimpleClientHttpRequestFactory()).build();

    Steps(Accede accede, Entries entries, EntityManager session, DataSource source, TransactionTemplate local,
            RestClient.Builder client, Provider provider, Background background) {
        this.accede = accede;
        this.entries = entries;
        this.session = session;
        this.source = source;
        this.jdbc = new JdbcTemplate(source);
        this.local = local;
        this.client = client.build();
        this.provider = provider;
        this.background = background;
    }

    @RequestMapping("/run")
    ResponseEntity<Map<String, ?>> run(@RequestBody byte[] body, HttpServletRequest request) {
        return respond(SignedRequest.of(request::getHeader, body),
                JsonParserFactory.getJsonParser().parseList(new String(body, StandardCharsets.UTF_8)));
    }

    @GetMapping("/run")
    ResponseEntity<Map<String, ?>> runQuery(String steps, HttpServletRequest request) {
        return run(steps.getBytes(StandardCharsets.UTF_8), request);
    }

    private ResponseEntity<Map<String, ?>> respond(SignedRequest request, Object steps) {
        var run = new Run(request);
        try {
            run.all(steps);
            var response = ResponseEntity.status(run.status);
            if (run.status / 100 == 3) {
                response.location(URI.create("/health"));
            }
            return response.body(Map.of("notes", run.notes));
        } catch (Exception error) {
            return ResponseEntity.internalServerError().body(Map.of("notes", run.notes, "error", name(error)));
        } finally {
            run.commitPending();
        }
    }

    private void report(String url, Map<String, ?> body) {
        // As bytes, because the runner cannot read a body without a length.
        plainClient.post().uri(url).body(JsonMapper.shared().writeValueAsBytes(body)).retrieve().toBodilessEntity();
    }

    private static String json(Object steps) {
        return JsonMapper.shared().writeValueAsString(steps);
    }

    private static String name(Throwable error) {
        if (error instanceof RolledBackException rolledBack) {
            return "RolledBackError:" + rolledBack.code();
        }
        if (error.getClass().getPackage() == Accede.class.getPackage()) {
            return error.getClass().getSimpleName().replace("Exception", "Error");
        }
        if (error instanceof SQLException sql) {
            return sql.getSQLState();
        }
        return error.getCause() == null ? "failed" : name(error.getCause());
    }

    private static Duration seconds(Object number) {
        return Duration.ofMillis(Math.round(1000 * ((Number) number).doubleValue()));
    }

    private final class Run {
        private final List<String> notes = new ArrayList<>();
        private final List<Connection> pending = new ArrayList<>();
        private final SignedRequest request;
        private int status = 200;
        private boolean isAtomic;

        Run(SignedRequest request) {
            this.request = request;
        }

        void all(Object steps) throws Exception {
            for (Object step : (List<?>) steps) {
                one((List<?>) step);
            }
        }

        private void one(List<?> step) throws Exception {
            Object first = step.size() > 1 ? step.get(1) : null;
            String id = String.valueOf(first);
            switch ((String) step.get(0)) {
                case "write" -> entries.save(new Entry(id));
                case "add" -> jdbc.update("UPDATE account SET balance = balance + ? WHERE id = ?", step.get(2), id);
                case "balance" -> notes.add(provider.balance());
                case "count" -> notes.add(String.valueOf(entries.countById(id)));
                case "pending" -> leaveOpen(id);
                case "publish" -> inTransaction(db -> Messages.publish(db, Message.text("entry.saved", id)));
                case "receive" -> notes.add(inTransaction(db -> receive(db, id)));
                case "call" -> send(client.post().uri(id), step.get(2));
                case "put" -> send(client.put().uri(id), step.get(2));
                case "get" -> check(client.get().uri(id + "?steps={steps}", json(step.get(2))).retrieve());
                case "plain" -> plainClient.post().uri(id).body(json(step.get(2)).getBytes(StandardCharsets.UTF_8))
                        .exchange((sent, response) -> response.getStatusCode());
                case "atomic" -> atomic(first);
                case "respond" -> status = ((Number) first).intValue();
                case "after_commit" -> XidContext.afterCommit(() -> entries.save(new Entry(id)));
                case "after_rollback" -> XidContext.afterRollback(() -> entries.save(new Entry(id)));
                case "outcome" -> notes.add(accede.outcome(Xid.parse(id)).name());
                case "roll_back_only" -> XidContext.rollBackOnly("asked");
                case "fail" -> throw new IllegalStateException("the scenario asked for it");
                case "transaction" -> accede.transaction("scenario", TIMEOUT, () -> all(first));
                case "transaction_with_retries" ->
                        accede.withRetries(2).transaction("scenario", TIMEOUT, () -> all(first));
                case "sql" -> jdbc.execute(id);
                case "keyed" -> keyed(Key.of(id, step.get(2), String.class), (String) step.get(3), step.get(4));
                case "act" -> notes.add(provider.action(id).call(step.get(2)));
                case "saga" -> saga(((List<?>) first).stream().map(each -> booking((Map<?, ?>) each)).toList());
                case "lock" -> lock(id, (Map<?, ?>) step.get(2), step.get(3));
                case "local" -> XidContext.local(() -> all(first));
                case "retry" -> XidContext.retry(() -> all(first));
                case "catch" -> catching(first);
                case "safe_to_repeat" -> XidContext.safeToRepeat();
                case "later" -> background.start(() -> later(id, step.get(2)));
                case "after_block" -> afterBlock(Xid.parse(id), step.get(2));
                case "lose" -> inBareThread(first);
                default -> throw new AssertionError(step);
            }
        }

        private void send(RestClient.RequestBodySpec call, Object steps) {
            check(call.contentType(MediaType.APPLICATION_JSON).body(steps).retrieve());
        }

        private void check(RestClient.ResponseSpec call) {
            call.onStatus(code -> code.value() == 404, (sent, response) -> { }).toBodilessEntity();
        }

        private void atomic(Object steps) throws Exception {
            if (isAtomic) {
                inSavepoint(steps);
                return;
            }
            var transaction = local.getTransactionManager().getTransaction(local);
            isAtomic = true;
            try {
                all(steps);
            } catch (Exception error) {
                local.getTransactionManager().rollback(transaction);
                throw error;
            } finally {
                isAtomic = false;
            }
            local.getTransactionManager().commit(transaction);
        }

        /** JPA has no savepoints, so its session must be flushed before one, and cleared after its rollback. */
        private void inSavepoint(Object steps) throws Exception {
            entries.flush();
            Savepoint savepoint = jdbc.execute((ConnectionCallback<Savepoint>) Connection::setSavepoint);
            try {
                all(steps);
            } catch (Exception error) {
                session.clear();
                inTransaction(connection -> {
                    connection.rollback(savepoint);
                    return null;
                });
                throw error;
            }
        }

        private void keyed(Key<String> key, String result, Object steps) throws Exception {
            notes.add(accede.transaction("scenario", TIMEOUT, key, () -> {
                all(steps);
                return result;
            }));
        }

        private void saga(List<Step> plan) {
            var results = accede.runSaga("scenario", TIMEOUT, plan);
            plan.forEach(step -> notes.add(results.get(step.name(), String.class)));
        }

        private Step booking(Map<?, ?> options) {
            String label = (String) options.get("label");
            Step step = provider.action("book").step(label).label(label).attempts((Integer) options.get("attempts"));
            if (options.get("after") instanceof List<?> earlier) {
                step = step.after(earlier.toArray(String[]::new));
            }
            return (Boolean) options.get("forward") ? step.retryForward() : step;
        }

        private void lock(String name, Map<?, ?> options, Object steps) throws Exception {
            var lock = accede.lock(name).waiting(seconds(options.get("wait"))).term(seconds(options.get("term")));
            if ((Boolean) options.get("shared")) {
                lock = lock.shared();
            }
            if (options.get("permits") instanceof Integer permits && permits > 0) {
                lock = lock.permits(permits);
            }
            lock.run(held -> {
                notes.add(Long.toUnsignedString(held.token()));
                all(steps);
            });
        }

        private <T> T inTransaction(ConnectionCallback<T> work) {
            return local.execute(transaction -> jdbc.execute(work));
        }

        private String receive(Connection connection, String id) throws SQLException {
            if (Messages.receive(connection, verifier, "scenarios", request).isEmpty()) {
                return "duplicate";
            }
            entries.save(new Entry(id));
            return "received";
        }

        private void catching(Object steps) {
            try {
                all(steps);
            } catch (Exception error) {
                notes.add(name(error));
            }
        }

        private void later(String url, Object steps) {
            report(url, Map.of());
            report(url, respond(request, steps).getBody());
        }

        private void afterBlock(Xid xid, Object steps) throws Exception {
            var hasEnded = new CountDownLatch(1);
            Future<?> task = XidContext.with(xid, () -> background.start(() -> {
                hasEnded.await();
                all(steps);
            }));
            hasEnded.countDown();
            task.get();
        }

        private void inBareThread(Object steps) throws Exception {
            var task = new FutureTask<>(() -> {
                all(steps);
                return null;
            });
            new Thread(task).start();
            task.get();
        }

        private void leaveOpen(String id) throws SQLException {
            Connection connection = source.getConnection();
            pending.add(connection);
            connection.setAutoCommit(false);
            String sql = Service.isOnMySql() ? "INSERT INTO entry VALUES (?)" : "SELECT add_entry(?)";
            try (var write = connection.prepareStatement(sql)) {
                write.setString(1, id);
                write.execute();
            }
        }

        void commitPending() {
            for (Connection connection : pending) {
                try (connection) {
                    connection.commit();
                } catch (SQLException refused) {
                    // The scenario looks at the table.
                }
            }
        }
    }
}
