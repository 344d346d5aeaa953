import com.fasterxml.jackson.databind.ObjectMapper;
import com.sun.net.httpserver.*;
import java.io.*;
import java.net.*;
import java.sql.*;
import java.util.*;
import java.util.concurrent.*;
import pub.dtm.client.DtmClient;
import pub.dtm.client.barrier.BranchBarrier;
import pub.dtm.client.exception.FailureException;
import pub.dtm.client.saga.Saga;

/** The service of ../README.md in Java. Its SDK's barrier needs MariaDB or MySQL. */
public class Service {
    static final Set<String> ANSWERED = ConcurrentHashMap.newKeySet();
    static volatile boolean held;
    static String database;

    public static void main(String[] arguments) throws Exception {
        DtmClient dtm = new DtmClient(arguments[0]);
        URI own = new URI("http://" + arguments[1] + "/branch");
        database = arguments[2];
        HttpServer server = HttpServer.create(new InetSocketAddress(own.getHost(), own.getPort()), 0);
        server.createContext(own.getPath(), Service::answer);
        server.setExecutor(Executors.newCachedThreadPool());
        server.start();
        System.out.println("> ok");
        for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
            try {
                obey(dtm, own.toString(), List.of(lines.nextLine().split(" ")));
                System.out.println("> ok");
            } catch (Exception error) {
                System.out.println("> error " + error.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    static void obey(DtmClient dtm, String url, List<String> words) throws Exception {
        List<Map<String, String>> steps = words.stream().skip(2).map(step -> Map.of("step", step)).toList();
        switch (words.get(0)) {
            case "saga" -> {
                Saga saga = dtm.newSaga(words.get(1));
                saga.setWaitResult(!held);
                for (Object step : steps) saga.add(url, url, step);
                saga.submit();
            }
            case "tcc" -> dtm.tccGlobalTransaction(words.get(1), tcc -> {
                for (Object step : steps) tcc.callBranch(step, url, url, url);
            });
            case "hold" -> held = true;
        }
    }

    static void answer(HttpExchange exchange) throws IOException {
        int status;
        try {
            String step = new ObjectMapper().readTree(exchange.getRequestBody()).get("step").asText();
            status = branch(exchange.getRequestURI().getQuery(), step);
        } catch (Exception error) {
            status = error instanceof FailureException ? 409 : 500;
        }
        // The SDK takes an empty body for a failure.
        exchange.sendResponseHeaders(status, 2);
        exchange.getResponseBody().write("{}".getBytes());
        exchange.close();
    }

    static int branch(String query, String step) throws Exception {
        Map<String, String[]> parameters = new HashMap<>();
        for (String pair : query.split("&")) parameters.put(pair.split("=")[0], new String[] {pair.split("=")[1]});
        String op = parameters.get("op")[0];
        boolean byCoordinator = !op.equals("try");
        if (byCoordinator && held) return 425;
        try (Connection connection = DriverManager.getConnection(database)) {
            new BranchBarrier(parameters).call(connection, barrier -> {
                if (step.equals("refuse") && Set.of("action", "try").contains(op)) throw new FailureException("sold out");
                PreparedStatement note = connection.prepareStatement("INSERT INTO note (what) VALUES (?)");
                note.setString(1, op + " " + step);
                note.execute();
            });
        }
        return step.equals("lost") && byCoordinator && ANSWERED.add(query) ? 500 : 200;
    }
}
