package accede;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicBoolean;

/** Tells the coordinator who waits at a {@link PoolGate}, and brings back which of them must go first. */
final class PoolReporter {
    private static final System.Logger LOG = System.getLogger(PoolGate.class.getName());
    private static final long PAUSE_MS = 25;
    private static final Duration PATIENCE = Duration.ofSeconds(1);
    private static final int MAX_REPORTED = 10_000;
    private static final AtomicBoolean HAS_WARNED = new AtomicBoolean();

    /** Found on first use, because that may need a lookup. */
    private static volatile String host;

    /** The state of a gate. The client is null for the one that the environment describes. */
    record Report(Accede client, String kind, int size, List<Xid> waiting, List<Xid> admitted) {
    }

    private PoolReporter() {
    }

    static void start(PoolGate gate) {
        OutcomePoller.daemon(() -> {
            while (true) {
                Coordinator.pause(PAUSE_MS);
                Report report = gate.nextReport();
                if (report == null) {
                    return;
                }
                send(report, gate);
            }
        }, "accede-pool-gate").start();
    }

    private static void send(Report report, PoolGate gate) {
        String pool = name(report.kind());
        try {
            var request = Map.of("pool", pool, "size", report.size(),
                    "waiting", oldest(report.waiting()), "admitted", oldest(report.admitted()));
            Answer advice = Accede.orDefault(report.client()).coordinator().call(Rpc.REPORT_POOL, request, PATIENCE);
            gate.advise(advice.xids("holders"), advice.is("contended"));
        } catch (IOException | RuntimeException error) {
            if (!HAS_WARNED.getAndSet(true)) {
                LOG.log(Level.WARNING, "transactions are waiting for {0}, but the coordinator did not say which must go"
                        + " first, so they may wait longer; check its version, and ACCEDE_COORDINATOR in this service:"
                        + " {1}", pool, error.getMessage());
            }
            gate.advise(List.of(), false);
        }
    }

    private static List<String> oldest(List<Xid> xids) {
        return xids.stream().map(Xid::bits).sorted().limit(MAX_REPORTED).map(String::valueOf).toList();
    }

    /** Names a pool for operators. */
    static String name(String kind) {
        if (host == null) {
            host = Objects.requireNonNullElseGet(System.getenv("HOSTNAME"), PoolReporter::lookUpHost);
        }
        return kind + " of process " + ProcessHandle.current().pid() + " on " + host;
    }

    private static String lookUpHost() {
        try {
            return InetAddress.getLocalHost().getHostName();
        } catch (UnknownHostException unnamed) {
            return "an unknown host";
        }
    }
}
