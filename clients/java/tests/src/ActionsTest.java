import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.ActionException;
import accede.Actions;
import accede.Codec;
import accede.DefinedAction;
import accede.RolledBackException;
import accede.Xid;
import accede.XidContext;
import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.sql.SQLException;
import java.time.Duration;
import java.time.OffsetDateTime;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;

class ActionsTest {
    private static final Accede ACCEDE = Support.ACCEDE;
    private static Receiver receiver;

    private final List<String> heard = new CopyOnWriteArrayList<>();
    private final Actions actions = receiver.actions(ACCEDE);

    record Card(String holder, @JsonIgnore String number) {
    }

    record Invoice(BigDecimal total, BigInteger id, Set<String> tags, OffsetDateTime due, Optional<String> note) {
    }

    /** Jackson writes only its items. */
    static final class Cart extends ArrayList<String> {
        private static final long serialVersionUID = 1;

        String coupon;

        Cart with(String code) {
            coupon = code;
            return this;
        }
    }

    @BeforeAll
    static void start() {
        receiver = new Receiver();
    }

    @AfterAll
    static void stop() {
        receiver.close();
    }

    private DefinedAction.Builder<Integer, String> recording(Actions owner) {
        return owner.define("card.charge", Integer.class, String.class)
                .confirm((call, cents) -> heard.add("confirm " + cents + " " + call.result(String.class).orElse("-")))
                .cancel((call, cents) -> heard.add("cancel " + cents + " " + call.result(String.class).orElse("-")));
    }

    private String authorize(int cents) {
        heard.add("run " + cents);
        return "pay";
    }

    private DefinedAction<Integer, String, RuntimeException> charge(Actions owner) {
        return recording(owner).run((call, cents) -> authorize(cents));
    }

    private void expect(String... events) throws Exception {
        Support.await("the handlers have run", () -> heard.size() >= events.length);
        assertEquals(List.of(events), heard);
    }

    private static void assertFailsAndDooms(String message, Callable<?> call) {
        Support.assertRollsBack("the action",
                () -> Support.assertContains(message, assertThrows(ActionException.class, call::call).getMessage()));
    }

    @Test
    void commitConfirmsWithTheSameKeyAndCostsTwoCalls() throws Exception {
        try (var relay = new Relay()) {
            var charge = receiver.actions(relay.client).define("card.charge", Void.class, String.class)
                    .confirm((call, none) -> heard.add(call.key() + call.result(String.class).orElseThrow()))
                    .cancel((call, none) -> heard.add("cancel"))
                    .run((call, none) -> {
                        assertNull(Support.xid());
                        return call.key();
                    });
            String key = ACCEDE.transaction("order", () -> {
                assertEquals(Support.xid() + "-1", charge.call(null));
                return Support.xid() + "-1";
            });
            expect(key + key);
            assertEquals(List.of("Actions/Add", "Actions/End"), relay.calls);
        }
    }

    @Test
    void handlersMakeOrdinaryWritesAndAFailedCancelIsRetried() throws Exception {
        try (var rows = new Customers(1, true)) {
            var reserve = actions.define("reserve", Void.class, Void.class).cancel((call, none) -> {
                heard.add("cancel");
                if (heard.size() == 1) {
                    throw new IllegalStateException("the provider is down");
                }
                rows.insert("cancel");
                heard.add("done");
            }).run((call, none) -> {
                rows.insert("run");
                return null;
            });
            Support.rollBack(() -> reserve.call(null));
            expect("cancel", "cancel", "done");
            rows.expect("run", "cancel");
        }
    }

    @Test
    void nothingRunsIfTheCoordinatorCouldNotCallBack() throws Exception {
        var elsewhere = charge(new Actions(ACCEDE, "http://127.0.0.1:1/accede", Receiver.SECRETS));
        assertFailsAndDooms("127.0.0.1:1/accede", () -> elsewhere.call(1));
        var otherSecret = charge(new Actions(ACCEDE, Receiver.URL, "whsec_" + "A".repeat(32)));
        assertFailsAndDooms("secret", () -> otherSecret.call(1));
        expect();
    }

    @Test
    void nothingRunsOutsideAnOpenTransaction() throws Exception {
        var charge = charge(actions);
        assertThrows(IllegalStateException.class, () -> charge.call(1));
        Callable<String> late = ACCEDE.transaction("order", () -> {
            assertThrows(IllegalStateException.class, () -> XidContext.local(() -> charge.call(1)));
            return List.of(XidContext.carry(() -> charge.call(1)));
        }).get(0);
        Support.assertContains("had returned", assertThrows(IllegalStateException.class, late::call).getMessage());
        expect();
    }

    @Test
    void runningActionIsPendingWork() throws Exception {
        var started = new CompletableFuture<Void>();
        var released = new CompletableFuture<Void>();
        var charge = recording(actions).run((call, cents) -> {
            started.complete(null);
            released.join();
            return authorize(cents);
        });
        var tasks = new ArrayList<Future<?>>();
        var impatient = Accede.builder().undoWait(Duration.ZERO).build();
        Support.assertRolledBack("still running", () -> impatient.transaction("order", () -> {
            tasks.add(receiver.threads.submit(XidContext.carry(() -> charge.call(1))));
            started.join();
        }));
        released.complete(null);
        assertTrue(assertThrows(Exception.class, tasks.get(0)::get).getCause() instanceof ActionException);
        expect("run 1", "cancel 1 pay");
    }

    @Test
    void retrySeesTheActionOfAnotherThread() throws Exception {
        var charge = charge(actions);
        Support.assertRollsBack("outside retry", () -> Support.assertSqlState("40001", () -> XidContext.retry(() -> {
            receiver.threads.submit(XidContext.carry(() -> charge.call(1))).get();
            throw new SQLException("conflict", heard.size() == 1 ? "40001" : "23505");
        })));
        expect("run 1", "cancel 1 pay");
    }

    @Test
    void actionLeftOverFromARepeatedAttemptRollsBack() throws Exception {
        var charge = charge(actions);
        var leftOver = new ArrayList<Callable<String>>();
        Support.assertRollsBack("outside retry", () -> XidContext.retry(() -> {
            if (leftOver.isEmpty()) {
                leftOver.add(XidContext.carry(() -> charge.call(1)));
                throw new SQLException("conflict", "40001");
            }
            receiver.threads.submit(leftOver.get(0)).get();
        }));
        expect("run 1", "cancel 1 pay");
    }

    static Stream<Arguments> unusable() {
        var cycle = new ArrayList<>();
        cycle.add(Collections.singletonMap("self", cycle));
        return Stream.of(Arguments.of("the limit is 65536", String.class, "x".repeat(65_535)),
                Arguments.of("not a finite number", Double.class, Double.NaN),
                Arguments.of("lone surrogate", String.class, "\ud800"),
                Arguments.of("contains itself", List.class, cycle),
                Arguments.of("not data", Object.class, new Thread()),
                Arguments.of("\"number\" comes back", Card.class, new Card("Ada", "4242")),
                Arguments.of("\"id\" comes back", Map.class, Map.of("id", 1L)),
                Arguments.of("\"coupon\" comes back", Cart.class, new Cart().with("free")),
                Arguments.of("comes back", Object.class, Set.of("a")));
    }

    @ParameterizedTest(name = "{0}")
    @MethodSource("unusable")
    void inputThatJsonWouldChangeRunsNothing(String reason, Class<Object> type, Object input) {
        var withJackson2 = Accede.builder().codec(Codec.jackson(new ObjectMapper())).build();
        for (Actions owner : List.of(actions, receiver.actions(withJackson2))) {
            var action = owner.define("send", type, Boolean.class).cancel((call, any) -> heard.add("cancel"))
                    .run((call, any) -> heard.add("run"));
            assertFailsAndDooms(reason, () -> action.call(input));
        }
        assertEquals(List.of(), heard);
    }

    @Test
    void allHandlersSeeTheSameInput() throws Exception {
        var invoice = new Invoice(new BigDecimal("19.900000000000000000010"), BigInteger.TEN.pow(30),
                Set.of("\"a\"\\\n", "\u4e16\ud83d\ude00"), OffsetDateTime.parse("2027-01-01T10:00+02:00"),
                Optional.empty());
        var confirmed = new CompletableFuture<List<Invoice>>();
        var bill = actions.define("bill", Invoice.class, Invoice.class)
                .confirm((call, input) -> confirmed.complete(List.of(input, call.result(Invoice.class).orElseThrow())))
                .cancel((call, input) -> heard.add("cancel")).run((call, input) -> input);
        assertEquals(invoice, ACCEDE.transaction("order", () -> bill.call(invoice)));
        assertEquals(List.of(invoice, invoice), confirmed.get());
    }

    @Test
    void carelessOwnerCannotCommitAFailedAction() throws Exception {
        Xid xid = Support.begin();
        var charge = recording(actions).run((call, cents) -> {
            throw Support.SOLD_OUT;
        });
        assertThrows(Exception.class, () -> XidContext.with(xid, () -> charge.call(1)));
        assertThrows(RolledBackException.class, () -> ACCEDE.commit(xid));
        expect("cancel 1 -");
    }

    @Test
    void mistakesInADefinitionAreRefused() {
        for (String name : List.of("", ".a", "a..b", "a/b", "a#b", "a".repeat(101))) {
            assertThrows(IllegalArgumentException.class, () -> actions.define(name, Void.class, Void.class));
        }
        for (String url : new String[] {null, "orders/accede", "ftp://a/b", "http://a/b?c", "http://a:hidden@b/c"}) {
            assertFalse(assertThrows(IllegalArgumentException.class, () -> new Actions(ACCEDE, url, Receiver.SECRETS))
                    .getMessage().contains("hidden"));
        }
        assertThrows(IllegalArgumentException.class, () -> new Actions(ACCEDE, Receiver.URL));
        assertThrows(IllegalArgumentException.class, () -> new Actions(ACCEDE, Receiver.URL, (String) null));
        assertThrows(IllegalStateException.class, () -> recording(actions).cancel(null).run((call, cents) -> ""));
        charge(actions);
        assertThrows(IllegalStateException.class, () -> charge(actions));
    }

    @Test
    void actionThatCallsAnotherIsToldWhy() {
        var inner = charge(actions);
        var outer = actions.define("outer", Integer.class, String.class).cancel((call, cents) -> { })
                .run((call, cents) -> inner.call(cents));
        Support.assertRollsBack("handler of another action",
                () -> assertThrows(IllegalStateException.class, () -> outer.call(7)));
    }
}
