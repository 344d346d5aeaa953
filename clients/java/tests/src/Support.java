import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.Action;
import accede.Outcome;
import accede.RolledBackException;
import accede.Xid;
import accede.XidContext;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.junit.jupiter.api.function.Executable;

/** What the tests share. They use the library as a service would, and need clients/testing/with-proxy. */
final class Support {
    static final Accede ACCEDE = Accede.builder().coordinator(variable("ACCEDE_COORDINATOR")).build();
    static final String PROOF = "x-accede-proof";
    static final Exception SOLD_OUT = new Exception("sold out");
    /** Set in a JVM whose tests need one that has never had an XID. */
    static final String FRESH = "ACCEDE_TEST_FRESH";

    static {
        // Otherwise a write without a context would depend on which tests have run before.
        if (System.getenv(FRESH) == null) {
            XidContext.with(new Xid(1), () -> { });
        }
    }

    private Support() {
    }

    static String variable(String name) {
        return Objects.requireNonNull(System.getenv(name), name);
    }

    static Xid xid() {
        return XidContext.current().orElse(null);
    }

    /** Returns the headers with which a caller joins a transaction, as names and values in turn. */
    static String[] joining(Xid xid) {
        return new String[] {Xid.HEADER, xid.toString(), PROOF, proof(xid)};
    }

    static String proof(Xid xid) {
        return XidContext.with(xid, () -> XidContext.outgoingHeaders().get(PROOF));
    }

    static Process cli(Path directory, String arguments) throws IOException {
        var command = new ArrayList<>(List.of(arguments.split(" ")));
        command.add(0, variable("ACCEDE_TEST_DAEMON"));
        return new ProcessBuilder(command).directory(directory.toFile()).redirectErrorStream(true).start();
    }

    static String why(Xid xid) throws Exception {
        return output("tx why " + xid);
    }

    /** Begins a transaction as another service would. */
    static Xid begin() throws IOException {
        return Xid.parse(output("tx begin").lines().filter(line -> line.matches("[0-9a-f]{16}")).findFirst()
                .orElseThrow());
    }

    private static String output(String arguments) throws IOException {
        return new String(cli(Path.of("."), arguments).getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    }

    static void await(String what, Callable<Boolean> isDone) throws Exception {
        long end = System.nanoTime() + TimeUnit.MINUTES.toNanos(1);
        while (!isDone.call()) {
            assertTrue(System.nanoTime() - end < 0, "timed out waiting until " + what);
            Thread.sleep(20);
        }
    }

    /** Runs a class's main method in a JVM of its own, which must succeed. */
    static void runProcess(Class<?> main, Map<String, String> variables) throws Exception {
        var command = new ProcessBuilder(ProcessHandle.current().info().command().orElseThrow(),
                "-XX:TieredStopAtLevel=1", "-Djava.io.tmpdir=" + System.getProperty("java.io.tmpdir"),
                "-Drepository=" + System.getProperty("repository"),
                "-cp", System.getProperty("java.class.path"), main.getName());
        command.environment().putAll(variables);
        var process = command.redirectErrorStream(true).start();
        String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(0, process.waitFor(), output);
    }

    static <T> T inNewThread(Callable<T> work) throws Exception {
        var result = new FutureTask<>(work);
        new Thread(result).start();
        return result.get();
    }

    static void whileCommonPoolIsBlocked(Action<Exception> action) throws Exception {
        var pool = ForkJoinPool.commonPool();
        var end = new CountDownLatch(1);
        try {
            // Earlier tests may have left spare threads.
            for (int left = pool.getParallelism() + pool.getPoolSize(); left > 0; left--) {
                pool.submit(() -> end.await(1, TimeUnit.HOURS));
            }
            await("the pool is blocked", () -> pool.getActiveThreadCount() >= pool.getParallelism());
            action.run();
        } finally {
            end.countDown();
        }
    }

    /** Runs the task in a new thread, and returns once it waits for a decision. */
    static <T> Future<T> startUntilItWaits(Callable<T> task) throws Exception {
        var result = new FutureTask<>(task);
        var thread = new Thread(result);
        thread.start();
        awaitWaiting(thread);
        return result;
    }

    static void awaitWaiting(Thread thread) throws Exception {
        await("the task waits for the decision", () -> {
            assertTrue(thread.isAlive(), "the task has not waited for the decision");
            return thread.getState() == Thread.State.WAITING && Stream.of(thread.getStackTrace())
                    .anyMatch(frame -> frame.getClassName().equals("accede.LateWork"));
        });
    }

    /** Runs the action in a transaction that then rolls back. */
    static void rollBack(Action<Exception> action) {
        assertSame(SOLD_OUT, assertThrows(Exception.class, () -> ACCEDE.transaction("fails", () -> {
            action.run();
            throw SOLD_OUT;
        })));
    }

    /** Returns the task with the context of a transaction that has rolled back. */
    static <T> Callable<T> outlivingRollback(Callable<T> task) {
        var carried = new ArrayList<Callable<T>>();
        rollBack(() -> carried.add(XidContext.carry(task)));
        return carried.get(0);
    }

    /** Runs the action in a transaction, which must roll back although the action returns. Returns the detail. */
    static String assertRollsBack(String reason, Action<Exception> action) {
        return assertRolledBack(reason, () -> ACCEDE.transaction("returns", action));
    }

    static String assertRolledBack(String reason, Executable code) {
        var error = assertThrows(RolledBackException.class, code);
        assertEquals("REQUESTED", error.code());
        assertContains(reason, error.detail());
        assertEquals(Outcome.ROLLED_BACK, ACCEDE.outcome(error.xid()));
        return error.detail();
    }

    static void assertFails(String complaint, Executable code) {
        assertContains(complaint, assertThrows(Exception.class, code).getMessage());
    }

    static void assertFailsInTransaction(String complaint, Action<Exception> action) {
        assertFails(complaint, () -> ACCEDE.transaction("fails", action));
    }

    static void assertContains(String part, String text) {
        assertTrue(text.contains(part), () -> "\"" + text + "\" does not contain \"" + part + "\"");
    }

    static void assertSqlState(String state, Executable code) {
        Throwable error = assertThrows(Exception.class, code);
        while (!(error instanceof SQLException) && error.getCause() != null) {
            error = error.getCause();
        }
        assertEquals(state, error instanceof SQLException sql ? sql.getSQLState() : null, error.toString());
    }
}
