package accede;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/**
 * A running {@code accede dev}. It stops when its input closes, and so at the latest with this JVM.
 *
 * @param process referenced, because collecting it would close its input
 * @param addresses the first line of its output
 */
record DevProcess(Process process, Answer addresses) {
    private static final int START_MINUTES = 2;

    static DevProcess start(String database, String mode) throws IOException {
        String binary = Objects.requireNonNullElse(System.getenv("ACCEDE_BIN"), "");
        var command = new ProcessBuilder(binary.isEmpty() ? "accede" : binary, "dev", "--database", database,
                "--mode", mode, "--listen", "127.0.0.1:0", "--proxy-listen", "127.0.0.1:0", "--json",
                "--until-stdin-closes");
        command.environment().keySet().removeIf(name -> name.startsWith("ACCEDE_"));
        Path log = Files.createTempFile("accede-dev", ".log");
        log.toFile().deleteOnExit();
        Process process;
        try {
            process = command.redirectError(log.toFile()).start();
        } catch (IOException missing) {
            throw new IOException("put the accede binary on PATH, or set ACCEDE_BIN to it; `./dev package --quick`"
                    + " in a clone builds an archive with it (" + missing.getMessage() + ")", missing);
        }
        var first = new CompletableFuture<String>();
        OutcomePoller.daemon(() -> {
            // To the end, so that the process never blocks on a full pipe.
            process.inputReader(UTF_8).lines().forEach(first::complete);
            first.complete("");
        }, "accede-dev").start();
        var addresses = new Answer(Json.object(first.completeOnTimeout("", START_MINUTES, TimeUnit.MINUTES).join()));
        if (addresses.list("databases").isEmpty()) {
            process.destroy();
            throw new IOException(new String(Files.readAllBytes(log), UTF_8).strip());
        }
        return new DevProcess(process, addresses);
    }
}
