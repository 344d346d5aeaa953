import accede.Action;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;

/** Runs many requests at once, of which some commit, some roll back and some are plain, and compares the rows. */
final class ManyTransactions {
    /** Inserts the customer with this name. */
    interface Write {
        void run(String name) throws Exception;
    }

    private ManyTransactions() {
    }

    static void run(Customers rows, Write plain, Write... writes) throws Exception {
        List<String> kept = new ArrayList<>();
        List<Callable<Void>> requests = new ArrayList<>();
        for (int n = 0; n < 30; n++) {
            String name = n + "-";
            Action<Exception> writeAll = () -> {
                for (int i = 0; i < writes.length; i++) {
                    writes[i].run(name + i);
                }
            };
            Action<Exception> request;
            if (n % 3 == 0) {
                request = () -> Support.ACCEDE.transaction("many", writeAll);
                for (int i = 0; i < writes.length; i++) {
                    kept.add(name + i);
                }
            } else if (n % 3 == 1) {
                request = () -> Support.rollBack(writeAll);
            } else {
                request = () -> plain.run(name);
                kept.add(name);
            }
            requests.add(request.asWork()::run);
        }
        // Fewer threads than requests, so that threads are reused too.
        var threads = Executors.newFixedThreadPool(10);
        try {
            for (var result : threads.invokeAll(requests)) {
                result.get();
            }
        } finally {
            threads.shutdown();
        }
        rows.expect(kept.toArray(String[]::new));
        for (Write write : writes) {
            Support.assertSqlState("0A000", () -> write.run("lost"));
        }
    }
}
