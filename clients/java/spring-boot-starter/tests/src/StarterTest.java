import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Action;
import accede.Xid;
import accede.XidContext;
import accede.spring.LocalSynchronization;
import accede.spring.StrictCapability;
import accede.spring.StrictInterceptor;
import boot.Boot;
import com.zaxxer.hikari.HikariDataSource;
import feign.Feign;
import feign.FeignException;
import feign.Response;
import io.github.resilience4j.circuitbreaker.CircuitBreaker;
import io.github.resilience4j.circuitbreaker.CircuitBreakerRegistry;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.lang.reflect.Modifier;
import java.net.ConnectException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.cloud.client.circuitbreaker.CircuitBreakerFactory;
import org.springframework.cloud.openfeign.support.SpringMvcContract;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.dao.DataAccessException;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.http.HttpMethod;
import org.springframework.http.ProblemDetail;
import org.springframework.http.RequestEntity;
import org.springframework.http.ResponseEntity;
import org.springframework.http.client.support.HttpRequestWrapper;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.samples.Reminder;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.client.RestClient;
import org.springframework.web.client.RestClientResponseException;
import org.springframework.web.client.RestTemplate;
import org.springframework.web.reactive.function.client.WebClient;
import org.springframework.web.servlet.function.ServerResponse;
import reactor.core.publisher.Mono;
import reactor.core.scheduler.Schedulers;
import shop.Customer;
import shop.Desk;
import shop.Orders;
import shop.Shipping;
import shop.Stock;
import shop.Wallet;

@SuppressWarnings("removal")
class StarterTest {
    private static final Customers SEEDS = new Customers(1, true);
    private static final Peer PEER = new Peer();
    private static ConfigurableApplicationContext app;
    private static Orders orders;

    /** Only names the test's rows. */
    private final Customers rows = new Customers(1, true);
    private final List<String> heard = new ArrayList<>();

    @BeforeAll
    static void start() {
        app = Shops.start(Customers.proxy(), SEEDS, PEER);
        orders = app.getBean(Orders.class);
    }

    @AfterAll
    static void stop() {
        app.close();
        PEER.close();
    }

    private void save(String name, Runnable onInsert) {
        app.getBean(EntityManager.class).persist(new Customer(rows.email(name), onInsert));
    }

    private void save(String name) {
        save(name, () -> { });
    }

    private int insert(String name) {
        return app.getBean(JdbcTemplate.class).update(Customers.INSERT, rows.email(name));
    }

    private static void inLocalTransaction(Runnable work) {
        app.getBean(TransactionTemplate.class).executeWithoutResult(status -> work.run());
    }

    @Test
    void migrationsAndRunnersMayWriteAtTheStartButNotLater() throws Exception {
        SEEDS.expect("flyway", "liquibase", "runner", "ready");
        app.getBean(JdbcTemplate.class).execute("SELECT FROM from_flyway, from_liquibase, ticket");
        Support.assertSqlState("0A000", () -> insert("lost"));
    }

    @Test
    void globalTransactionAppliesOutsideTransactional() throws Exception {
        var xids = new ArrayList<Xid>();
        orders.place(() -> {
            save("kept");
            xids.add(Support.xid());
            assertTrue(Long.parseLong(XidContext.outgoingHeaders().get(Xid.DEADLINE_HEADER)) <= 45_000);
        });
        Support.assertContains("(Orders.place) has committed", Support.why(xids.get(0)));
        // Spring commits the local transaction after a checked exception.
        assertSame(Support.SOLD_OUT, assertThrows(Exception.class, () -> orders.place(() -> {
            save("undone");
            throw Support.SOLD_OUT;
        })));
        rows.expect("kept");
    }

    @Test
    void ordersThatTakeTheirConnectionFirstGoThroughARush() throws Exception {
        XidContext.local(() -> insert("hot"));
        var factory = app.getBean(EntityManagerFactory.class);
        Action<Exception> take = () -> inLocalTransaction(() -> app.getBean(JdbcTemplate.class)
                .update("UPDATE customer SET email = email WHERE email = ?", rows.email("hot")));
        Callable<Object> order = () -> {
            // As open-in-view does, whose session keeps the connection of its first query.
            try (var session = factory.createEntityManager()) {
                TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(session));
                session.createNativeQuery("SELECT 1").getSingleResult();
                Support.ACCEDE.transaction("order", () -> {
                    XidContext.retry(take);
                    XidContext.retry(take);
                });
                return TransactionSynchronizationManager.unbindResource(factory);
            }
        };
        var rush = Stream.generate(() -> new FutureTask<>(order)).limit(12).toList();
        rush.forEach(each -> new Thread(each).start());
        for (var each : rush) {
            each.get();
        }
    }

    @Test
    void unfinishedFutureRollsBack() {
        orders.promise(CompletableFuture.completedFuture(1));
        Support.assertRolledBack("future", () -> orders.promise(new CompletableFuture<>()));
    }

    @Test
    void workThatIsReturnedForLaterRollsBack() {
        Support.assertRolledBack("after its transaction", () -> orders.postpone(() -> insert("postponed")));
    }

    @Test
    void setRollbackOnlyRollsBackTheGlobalTransaction() throws Exception {
        Support.assertRolledBack("setRollbackOnly", () -> orders.place(() -> {
            insert("undone");
            TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
        }));
        // An exception tells its caller, who may go on if no write was lost.
        Support.ACCEDE.transaction("recovers", () -> {
            insert("kept");
            assertThrows(DuplicateKeyException.class, () -> inLocalTransaction(() -> insert("kept")));
        });
        rows.expect("kept");
    }

    @Test
    void commitThatTheDatabaseTurnsIntoARollbackRollsBack() throws Exception {
        var refused = assertThrows(DataAccessException.class, () -> orders.place(() -> {
            insert("lost");
            assertThrows(DuplicateKeyException.class, () -> insert("lost"));
        }));
        Support.assertContains("an earlier statement failed", refused.getMessage());
        // A local transaction that has only tried to write loses nothing.
        Support.ACCEDE.transaction("tries", () -> {
            inLocalTransaction(() -> insert("kept"));
            inLocalTransaction(() -> assertThrows(DuplicateKeyException.class, () -> insert("kept")));
        });
        rows.expect("kept");
    }

    @Test
    void exceptionHandlerCannotTurnAFailureIntoASuccessEvenBeforeAnyWrite() throws Exception {
        String url = "http://127.0.0.1:" + app.getEnvironment().getProperty("local.server.port") + "/fail/{status}";
        UnaryOperator<String> client =
                status -> app.getBean(RestTemplate.class).postForObject(url, null, String.class, status);
        Support.assertRollsBack("status 424", swallowing(client, "200"));
        Support.assertRollsBack("status 424", swallowing(client, "302"));
        Support.ACCEDE.transaction("allows", swallowing(client, "404"));
        assertEquals("sorry", client.apply("200"));
        Support.assertRollsBack("status 424", () -> assertEquals("sorry",
                assertThrows(RestClientResponseException.class, () -> client.apply("200")).getResponseBodyAsString()));
        var feign = Feign.builder().contract(new SpringMvcContract()).addCapability(new StrictCapability())
                .target(Stock.class, url.replace("/{status}", ""));
        Support.assertRollsBack("status 424", () -> assertEquals("sorry",
                assertThrows(FeignException.class, () -> feign.take("200")).contentUTF8()));
    }

    @Test
    void returnedErrorResponseRollsBackUnlessAnotherServiceHasSentIt() throws Exception {
        for (Object own : List.of(ResponseEntity.notFound().build(), ProblemDetail.forStatus(402),
                ServerResponse.badRequest().build(),
                CompletableFuture.completedFuture(ResponseEntity.badRequest().build()))) {
            Support.assertRolledBack("responded with the status 40", () -> Support.ACCEDE.transaction("returns", () -> {
                insert("undone");
                return own;
            }));
        }
        Support.ACCEDE.transaction("passes on", () -> {
            insert("kept");
            Support.ACCEDE.transaction("only reads", () -> ResponseEntity.notFound().build());
            return app.getBean(RestClient.class).get().uri(PEER.url("404")).retrieve()
                    .onStatus(status -> true, (request, response) -> { }).toBodilessEntity();
        });
        rows.expect("kept");
    }

    @ParameterizedTest
    @MethodSource("clients")
    void requestWithoutItsXidPassesOnTheMarkOfItsCall(UnaryOperator<String> client) {
        app.getBean(Desk.class).next(() -> assertThrows(RuntimeException.class, () -> client.apply("marked")));
        String url = "http://127.0.0.1:" + app.getEnvironment().getProperty("local.server.port") + "/desk";
        var response = new RestTemplate()
                .exchange(RequestEntity.post(url).header("x-accede-context", "none").build(), Void.class);
        assertEquals("1", response.getHeaders().getFirst("x-accede-rollback-only"));
    }

    @Test
    void olderUnflushedChangePreventsACommitInAnyThread() throws Exception {
        Callable<String> order = () -> Support.assertRolledBack("began before the global one",
                () -> Support.ACCEDE.transaction("order", () -> XidContext.afterCommit(() -> heard.add("order"))));
        XidContext.job(() -> inLocalTransaction(() -> {
            save("older");
            assertDoesNotThrow(order::call);
            assertDoesNotThrow(() -> orders.later(order).get());
        }));
        rows.expect("older");
    }

    @Test
    void hookWithoutAnXidWritesAfterTheCommitOfEachTransactionManager() throws Exception {
        var jdbc = new TransactionTemplate(new DataSourceTransactionManager(app.getBean(DataSource.class)));
        var pool = app.getBean(DataSource.class).unwrap(HikariDataSource.class).getHikariPoolMXBean();
        Action<RuntimeException> counting = () -> heard.add("connections: " + pool.getActiveConnections());
        XidContext.local(() -> {
            inLocalTransaction(() -> {
                save("jpa");
                XidContext.afterCommit(() -> inLocalTransaction(() -> {
                    save("jpa hook");
                    counting.run();
                }));
                assertEquals(List.of(), heard);
            });
            jdbc.executeWithoutResult(outer -> {
                insert("jdbc");
                XidContext.afterCommit(() -> jdbc.executeWithoutResult(inner -> {
                    insert("jdbc hook");
                    counting.run();
                }));
            });
        });
        assertEquals(List.of("connections: 1", "connections: 1"), heard);
        rows.expect("jpa", "jpa hook", "jdbc", "jdbc hook");
    }

    @Test
    void everyResponseConfirmsTheXid() {
        String url = "http://127.0.0.1:" + app.getEnvironment().getProperty("local.server.port");
        for (String path : List.of("/fail/200", "/fail/404", "/fail/unhandled", "/missing")) {
            Support.rollBack(() -> assertEquals(Support.xid().toString(), app.getBean(WebClient.class).post()
                    .uri(url + path).exchangeToMono(response -> response.toBodilessEntity()).block()
                    .getHeaders().getFirst("x-accede-joined")));
        }
    }

    @Test
    void fallbackMethodRollsBack() {
        Support.ACCEDE.transaction("passes", () -> assertEquals("called", orders.limited()));
        Support.assertRollsBack("RequestNotPermitted", () -> assertEquals("skipped", orders.limited()));
        assertEquals("skipped", orders.limited());
        Support.ACCEDE.transaction("passes", () -> orders.guardedLater(CompletableFuture.completedFuture("")).join());
        var failed = CompletableFuture.<String>failedFuture(Support.SOLD_OUT);
        Support.assertRollsBack("fallback", () -> assertEquals("skipped", orders.guardedLater(failed).get()));
    }

    @Test
    void synchronizationOfASampleApplicationWaits() {
        Support.rollBack(() -> inLocalTransaction(
                () -> TransactionSynchronizationManager.registerSynchronization(new Reminder(heard))));
        assertEquals(List.of(), heard);
    }

    @Test
    void enclosingTransactionalCannotSaveWhatWasRolledBack() throws Exception {
        assertThrows(RuntimeException.class, () -> inLocalTransaction(
                () -> Support.assertRollsBack("not flushed", () -> save("unflushed"))));
        rows.expect();
    }

    @Test
    void asyncMethodJoinsWhileItIsAwaited() throws Exception {
        Support.rollBack(() -> orders.later(() -> insert("undone")).get());
        var release = new CountDownLatch(1);
        var late = Support.ACCEDE.transaction("detaches", () -> List.of(orders.later(() -> {
            release.await();
            return insert("late");
        }))).get(0);
        release.countDown();
        late.get();
        assertNull(orders.later(Support::xid).get());
        XidContext.local(() -> orders.later(() -> insert("local")).get());
        rows.expect("late", "local");
    }

    /** Returns the task with the context of a request that has responded. */
    private static <T> Callable<T> afterRequest(Xid xid, Callable<T> task) throws Exception {
        var carried = new CompletableFuture<Callable<T>>();
        app.getBean(Desk.class).next(() -> carried.complete(XidContext.carry(task)));
        String url = "http://127.0.0.1:" + app.getEnvironment().getProperty("local.server.port") + "/desk";
        var request = RequestEntity.post(url).header(Xid.HEADER, xid.toString());
        new RestTemplate().exchange(request.header(Support.PROOF, Support.proof(xid)).build(), Void.class);
        return carried.get();
    }

    @Test
    void lateAsyncListenerIsOrdinaryAfterTheCommit() throws Exception {
        Xid xid = Support.begin();
        var thread = new CompletableFuture<Thread>();
        var heardAtOnce = new CompletableFuture<List<String>>();
        afterRequest(xid, Executors.callable(() -> app.publishEvent(new Orders.Shipped(() -> {
            thread.complete(Thread.currentThread());
            inLocalTransaction(() -> save("late", this::listen));
            heardAtOnce.complete(List.copyOf(heard));
        })))).call();
        Support.awaitWaiting(thread.get());
        Support.ACCEDE.commit(xid);
        assertEquals(Set.of("local", "commit", "synchronization"), Set.copyOf(heardAtOnce.get()));
        rows.expect("late");
    }

    @ParameterizedTest
    @MethodSource("clients")
    void lateCallIsOrdinaryAfterTheCommit(UnaryOperator<String> client) throws Exception {
        Xid xid = Support.begin();
        var late = new FutureTask<>(afterRequest(xid, () -> client.apply("200")));
        var thread = new Thread(late);
        thread.start();
        Support.await("the call blocks", () -> thread.getState() != Thread.State.RUNNABLE);
        Support.ACCEDE.commit(xid);
        assertEquals("null", late.get());
    }

    private void listen() {
        app.publishEvent(new Orders.Placed(heard));
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                heard.add("synchronization");
            }
        });
        TransactionSynchronizationManager.registerSynchronization(new LocalSynchronization() {
            @Override
            public void afterCommit() {
                heard.add("local");
            }
        });
    }

    @Test
    void listenersWaitForTheGlobalOutcome() throws Exception {
        Support.ACCEDE.transaction("commits", () -> {
            inLocalTransaction(this::listen);
            assertEquals(List.of("local"), heard);
        });
        assertEquals(List.of("local", "commit", "synchronization"), heard);
        heard.clear();
        Support.rollBack(() -> inLocalTransaction(() -> save("registers in the flush", this::listen)));
        assertEquals(List.of("local", "rollback"), heard);
    }

    @Test
    void listenerOfAnEnclosingTransactionalHearsOfTheGlobalRollback() {
        inLocalTransaction(() -> {
            app.publishEvent(new Orders.Placed(heard));
            assertThrows(Exception.class, () -> orders.place(() -> {
                app.publishEvent(new Orders.Placed(heard));
                throw Support.SOLD_OUT;
            }));
            Support.rollBack(() -> app.publishEvent(new Orders.Placed(heard)));
        });
        assertEquals(List.of("commit", "rollback", "rollback"), heard);
    }

    @Test
    void unwrappedPoolDoesNotKeepThePreviousContext() throws Exception {
        XidContext.local(() -> insert("local"));
        var pool = new JdbcTemplate(app.getBean(DataSource.class).unwrap(HikariDataSource.class));
        Support.rollBack(() -> pool.update(Customers.INSERT, rows.email("undone")));
        rows.expect("local");
    }

    static Stream<UnaryOperator<String>> clients() {
        UnaryOperator<String> feign = app.getBean(Stock.class)::take;
        return Stream.of(feign, app.getBean(Shipping.class)::ship,
                calling(app.getBean(RestClient.class)), calling(app.getBean(RestClient.Builder.class).build()),
                calling(app.getBean(RestTemplate.class)), calling(Boot.template(app)),
                calling(app.getBean(WebClient.class)), calling(app.getBean(WebClient.Builder.class).build()));
    }

    private static UnaryOperator<String> calling(RestClient client) {
        return answer -> client.post().uri(PEER.url(answer)).retrieve().body(String.class);
    }

    private static UnaryOperator<String> calling(WebClient client) {
        return answer -> post(client, answer).block();
    }

    private static Mono<String> post(WebClient client, String answer) {
        return client.post().uri(PEER.url(answer)).retrieve().bodyToMono(String.class);
    }

    @Test
    void webClientJoinsWhereItIsSubscribedOrElseWhereItIsBuilt() {
        var client = app.getBean(WebClient.class);
        Mono<String> early = post(client, "200");
        Support.ACCEDE.transaction("calls", () -> {
            assertEquals(Support.xid().toString(), early.block());
            assertEquals(Support.xid().toString(), post(client, "200").subscribeOn(Schedulers.single()).block());
            assertEquals("none", early.flatMap(first -> post(client, "context").subscribeOn(Schedulers.single()))
                    .subscribeOn(Schedulers.single()).block());
        });
    }

    @Test
    void webClientCallThatIsNotAwaitedRollsBack() {
        Mono<String> silent = post(app.getBean(WebClient.class), "silent");
        Support.assertRollsBack("in flight", () -> silent.onErrorComplete().subscribe());
        Support.assertRollsBack("cancellation", () -> silent.timeout(Duration.ofMillis(500), Mono.empty()).block());
    }

    private static UnaryOperator<String> calling(RestTemplate template) {
        return answer -> template.postForObject(PEER.url(answer), "", String.class);
    }

    private static Action<Exception> swallowing(UnaryOperator<String> client, String answer) {
        return () -> assertThrows(RuntimeException.class, () -> client.apply(answer));
    }

    @ParameterizedTest
    @MethodSource("clients")
    void clientsSendTheXidAndAreStrict(UnaryOperator<String> client) throws Exception {
        assertEquals("null", client.apply("200"));
        assertEquals("none", client.apply("context"));
        assertEquals("null", XidContext.local(() -> client.apply("context")));
        Support.assertRollsBack("status 404", swallowing(client, "marked"));
        Support.ACCEDE.transaction("calls", () -> {
            assertEquals(Support.xid().toString(), client.apply("200"));
            swallowing(client, "404").run();
            XidContext.local(swallowing(client, "409"));
        });
        String detail = Support.assertRollsBack("status 409", swallowing(client, "409"));
        Support.assertContains("POST " + PEER.url("409"), detail);
        Support.assertRollsBack("Exception", swallowing(client, "hang-up"));
        Support.assertRollsBack("Exception", swallowing(client, "cut"));
    }

    @Test
    void clientsOwnInterceptorChoosesTheAllowedStatuses() throws Exception {
        var client = Boot.template(app);
        // As a load balancer does.
        client.getInterceptors().add((request, body, next) -> next.execute(new HttpRequestWrapper(request), body));
        client.getInterceptors().add(new StrictInterceptor(409));
        Support.ACCEDE.transaction("allows", swallowing(calling(client), "409"));
        assertFalse(Support.assertRollsBack("404", swallowing(calling(client), "404?secret")).contains("secret"));
    }

    @Test
    void responseHasEveryMethodOfThisVersionOfSpring() {
        Class<?> type = Support.ACCEDE.transaction("calls",
                () -> Boot.template(app).execute(PEER.url("200"), HttpMethod.GET, null, Object::getClass));
        assertEquals(List.of(),
                Stream.of(type.getMethods()).filter(method -> Modifier.isAbstract(method.getModifiers())).toList());
    }

    @Test
    void callThatAnInterceptorMakesIsJudgedByItself() {
        var client = Boot.template(app);
        client.getInterceptors().add((request, body, next) -> {
            assertThrows(RuntimeException.class, () -> calling(Boot.template(app)).apply("409"));
            return next.execute(request, body);
        });
        Support.assertRollsBack("status 409", () -> calling(client).apply("200"));
    }

    @Test
    void retriedAttemptOfAFeignCallCountsIfItMayHaveWritten() {
        var stock = app.getBean(Stock.class);
        Support.ACCEDE.transaction("retries", () -> stock.take("busy-unwritten"));
        Support.assertFailsInTransaction("status 503", () -> stock.take("busy"));
        Support.assertRollsBack("was repeated", () -> stock.take("flaky"));
    }

    @Test
    void feignMayRepeatACallThatCouldNotConnect() {
        var isUp = new AtomicBoolean();
        var stock = Feign.builder().contract(new SpringMvcContract()).addCapability(new StrictCapability())
                .client((request, options) -> {
                    if (!isUp.getAndSet(true)) {
                        throw new ConnectException();
                    }
                    return Response.builder().request(request).status(204).headers(Map.of(
                            "x-accede-joined", request.headers().get(Xid.HEADER),
                            "x-accede-call", request.headers().get("x-accede-call"))).build();
                }).target(Stock.class, PEER.url(""));
        Support.ACCEDE.transaction("retries", () -> stock.take("tea"));
    }

    @Test
    void fallbackRollsBackAlsoWithAnOpenCircuit() {
        var wallet = app.getBean(Wallet.class);
        Support.ACCEDE.transaction("pays", () -> assertEquals(Support.xid().toString(), wallet.pay("200")));
        Support.assertRollsBack("status 400", () -> assertEquals("fallback", wallet.pay("400")));
        var registry = app.getBean(CircuitBreakerRegistry.class);
        registry.circuitBreaker("annotated");
        registry.getAllCircuitBreakers().forEach(CircuitBreaker::transitionToOpenState);
        try {
            Support.assertRollsBack("is open", () -> assertEquals("fallback", wallet.pay("200")));
            Support.assertRollsBack("annotated is open", () -> assertEquals("skipped", orders.guarded()));
            assertEquals("fallback", wallet.pay("200"));
        } finally {
            registry.getAllCircuitBreakers().forEach(CircuitBreaker::reset);
        }
    }

    @Test
    void circuitBreakerCarriesTheScopeForAnyClient() {
        var breaker = app.getBean(CircuitBreakerFactory.class).create("own");
        Support.ACCEDE.transaction("carries", () -> assertEquals(Support.xid(), breaker.run(Support::xid)));
        Support.assertRollsBack("its fallback ran", () -> breaker.run(() -> {
            throw new IllegalStateException();
        }, error -> "hidden"));
    }
}
