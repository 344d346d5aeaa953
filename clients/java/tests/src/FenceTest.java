import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.Actions;
import accede.Call;
import accede.DefinedAction;
import accede.Xid;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

class FenceTest {
    private static final Customers AT = new Customers(4, true);
    private static final Customers HELD = Customers.held(4, true);
    private static Items mySql;
    private static Receiver receiver;

    private final List<String> passed = new CopyOnWriteArrayList<>();
    private final Actions actions = receiver.actions(Support.ACCEDE);

    private enum Stack {
        PROXY, HELD_PROXY, DIRECT, MARIADB, MYSQL_PROXY;

        Connection begin() throws SQLException {
            if (this == MYSQL_PROXY) {
                return mySql.begin();
            }
            DataSource source = this == PROXY ? AT.source : this == HELD_PROXY ? HELD.source
                    : this == DIRECT ? Customers.driver("ACCEDE_TEST_HELD_DIRECT_URL") : Customers.mariaDb();
            var connection = source.getConnection();
            connection.setAutoCommit(false);
            return connection;
        }
    }

    @BeforeAll
    static void start() throws SQLException {
        mySql = new Items(Items.Driver.MYSQL, Items.PROXY, 4);
        receiver = new Receiver();
    }

    @AfterAll
    static void stop() throws SQLException {
        mySql.close();
        receiver.close();
        AT.close();
        HELD.close();
    }

    /** Each handler commits its fence, unless the input is false. */
    private DefinedAction<Boolean, Void, SQLException> define(Stack stack, boolean confirms) {
        return actions.define("reserve", Boolean.class, Void.class)
                .confirm(confirms ? (call, commits) -> fence(stack, call, "confirm", true) : null)
                .cancel((call, commits) -> fence(stack, call, "cancel", true))
                .run((call, commits) -> fence(stack, call, "run", commits));
    }

    private Void fence(Stack stack, Call call, String handler, boolean commits) throws SQLException {
        try (var connection = stack.begin()) {
            boolean isNew = call.fence(connection);
            if (commits) {
                connection.commit();
            }
            passed.add(handler + " " + isNew);
            return null;
        }
    }

    private int deliver(Xid xid, String direction) throws Exception {
        return actions.handle(Receiver.callback(xid, "reserve", direction, "true")).status();
    }

    private void expect(String... handlers) throws Exception {
        Support.await("the handlers have run", () -> passed.size() >= handlers.length);
        assertEquals(List.of(handlers), passed);
        passed.clear();
    }

    @ParameterizedTest
    @EnumSource
    void confirmAndCancelTakeEffectOnce(Stack stack) throws Exception {
        var reserve = define(stack, true);
        Xid committed = Support.ACCEDE.transaction("order", () -> {
            reserve.call(true);
            return Support.xid();
        });
        expect("run true", "confirm true");
        assertEquals(204, deliver(committed, "confirm"));
        expect("confirm false");

        var undone = new Xid[1];
        Support.rollBack(() -> {
            undone[0] = Support.xid();
            reserve.call(true);
        });
        expect("run true", "cancel true");
        assertEquals(204, deliver(undone[0], "compensate"));
        assertEquals(410, deliver(undone[0], "confirm"));
        expect("cancel false");
    }

    @ParameterizedTest
    @EnumSource
    void runThatDidNotCommitHasNothingToCancelOrConfirm(Stack stack) throws Exception {
        var reserve = define(stack, true);
        Support.rollBack(() -> reserve.call(false));
        expect("run true", "cancel false");
        assertEquals(410, deliver(Support.begin(), "confirm"));
    }

    @ParameterizedTest
    @EnumSource
    void runAfterItsCancelIsRefused(Stack stack) throws Exception {
        define(stack, false);
        Xid early = Support.begin();
        assertEquals(List.of(204, 410), List.of(deliver(early, "compensate"), deliver(early, "run")));
        expect("cancel false");
        Xid late = Support.begin();
        assertEquals(List.of(200, 200, 204, 410),
                List.of(deliver(late, "run"), deliver(late, "run"), deliver(late, "compensate"), deliver(late, "run")));
        expect("run true", "run false", "cancel true");
    }

    @ParameterizedTest
    @EnumSource
    void oneOfSeveralSimultaneousDeliveriesPasses(Stack stack) throws Exception {
        define(stack, false);
        Xid xid = Support.begin();
        for (String direction : List.of("run", "compensate")) {
            Callable<Integer> delivery = () -> deliver(xid, direction);
            receiver.threads.invokeAll(Stream.generate(() -> delivery).limit(4).toList(), 1, TimeUnit.MINUTES);
        }
        assertEquals(List.of("run true", "cancel true"),
                passed.stream().filter(each -> each.endsWith("true")).toList());
    }

    private void assertFenceFails(String message, Connection connection, Callable<?> before) {
        var reserve = receiver.actions(Support.ACCEDE).define("reserve", Void.class, Boolean.class)
                .cancel((call, none) -> { }).run((call, none) -> call.fence(connection));
        Support.assertContains(message, assertThrows(Exception.class, () -> Support.ACCEDE.transaction("order", () -> {
            before.call();
            reserve.call(null);
        })).getMessage());
    }

    @Test
    void fenceNeedsALocalTransactionOfItsOwn() throws Exception {
        try (var connection = AT.source.getConnection()) {
            assertFenceFails("setAutoCommit(false)", connection, () -> null);
            assertFenceFails("open before the handler", connection, () -> {
                connection.setAutoCommit(false);
                return connection.createStatement().execute("SELECT");
            });
        }
    }

    @Test
    void missingTableIsExplained() throws Exception {
        try (var postgres = Stack.DIRECT.begin(); var mariaDb = Stack.MARIADB.begin()) {
            assertFenceFails("accede schema create", postgres,
                    () -> postgres.createStatement().execute("SET search_path = ''"));
            assertFenceFails("accede schema create", mariaDb, () -> mariaDb.createStatement().execute("USE mysql"));
        }
    }
}
