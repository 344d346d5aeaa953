package accede;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.InetAddress;
import java.net.URLEncoder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.TimeUnit;

/** The header with which each call to the coordinator describes this process, for {@code accede status}. */
final class ProcessHeader {
    static final String NAME = "Accede-Process";

    /** A test compares it with pom.xml. A jar's manifest would be lost where a service merges its jars. */
    private static final String VERSION = "0.2.0";
    private static final int MAX_NAME_LENGTH = 100;
    /** On the clock of {@link System#nanoTime}. The first client loads this class. */
    private static final long LOADED_AT = System.nanoTime();

    private final String identity = "&name=" + encode(cut(serviceName())) + "&host=" + encode(host())
            + "&pid=" + ProcessHandle.current().pid();

    String value() {
        String optOuts = OptOuts.list();
        return "library=java&version=" + VERSION
                + (optOuts.isEmpty() ? "&safety=1" : "&safety=0&opted_out=" + encode(optOuts))
                + identity + "&uptime_ms=" + TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - LOADED_AT);
    }

    private static String encode(String text) {
        return URLEncoder.encode(text, UTF_8);
    }

    private static String cut(String name) {
        int length = Math.min(name.codePointCount(0, name.length()), MAX_NAME_LENGTH);
        return name.substring(0, name.offsetByCodePoints(0, length));
    }

    private static String serviceName() {
        String given = System.getenv().getOrDefault("OTEL_SERVICE_NAME", "");
        if (!given.isEmpty()) {
            return given;
        }
        // The arguments follow after a space. With -jar, the class path is the jar, whose path may have spaces too.
        String command = System.getProperty("sun.java.command", "java");
        String jar = System.getProperty("java.class.path", "");
        String program = baseName((command + " ").startsWith(jar + " ") ? jar : command.split(" ", 2)[0]);
        String directory = baseName(System.getProperty("user.dir", ""));
        return directory.isEmpty() ? program : directory + "/" + program;
    }

    private static String baseName(String path) {
        return path.replaceFirst("(?s).*[/\\\\]", "");
    }

    private static String host() {
        // Java's own way also resolves the name, which can take seconds or fail in a container.
        Path linux = Path.of("/proc/sys/kernel/hostname");
        try {
            return Files.isReadable(linux) ? Files.readAllLines(linux).get(0)
                    : InetAddress.getLocalHost().getHostName();
        } catch (IOException unknown) {
            return "";
        }
    }
}
