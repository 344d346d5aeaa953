import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;

/** Relays connections to a local port, until a test cuts them as the death of that port's process would. */
final class Cable implements AutoCloseable {
    private final ServerSocket server = new ServerSocket(0, 0, InetAddress.getLoopbackAddress());
    private final List<Socket> sockets = new CopyOnWriteArrayList<>();

    Cable(int target) throws IOException {
        inBackground(() -> {
            while (true) {
                var client = server.accept();
                var proxy = new Socket(InetAddress.getLoopbackAddress(), target);
                sockets.addAll(List.of(client, proxy));
                inBackground(() -> client.getInputStream().transferTo(proxy.getOutputStream()));
                inBackground(() -> proxy.getInputStream().transferTo(client.getOutputStream()));
            }
        });
    }

    private interface Transfer {
        void run() throws IOException;
    }

    private static void inBackground(Transfer transfer) {
        Thread.startVirtualThread(() -> {
            try {
                transfer.run();
            } catch (IOException cut) {
                // That is how each of them ends.
            }
        });
    }

    int port() {
        return server.getLocalPort();
    }

    /** Breaks the open connections. New ones still work. */
    void cut() throws IOException {
        for (Socket socket : sockets) {
            socket.close();
        }
    }

    @Override
    public void close() throws IOException {
        server.close();
        cut();
    }
}
